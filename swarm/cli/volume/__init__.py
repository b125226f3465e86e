"""The `swarmctl volume` commands."""
