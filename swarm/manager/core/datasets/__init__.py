"""Where the data is, and who may use it (docs/design/data.md). Start at mounts.py."""
