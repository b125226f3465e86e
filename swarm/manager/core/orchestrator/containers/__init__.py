"""What `run`, `start`, `kill` and `network connect` need beyond a service."""
