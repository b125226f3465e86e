"""The `swarmctl compose` and `swarmctl stack` commands."""
