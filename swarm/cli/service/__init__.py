"""The `swarmctl service` and `swarmctl task` commands."""
