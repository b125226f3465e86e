"""The commands that log in to machines: `init ssh://…`, `node add` and `cluster upgrade`."""
