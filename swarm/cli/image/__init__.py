"""The `swarmctl image`, `build` and `login` commands."""
