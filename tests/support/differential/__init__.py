"""Runs the same steps with `docker compose` and `swarmctl compose`, and compares the results."""
