"""The `swarmctl node` commands."""
