"""The labels with which services ask Traefik for routes and certificates."""
