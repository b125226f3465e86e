"""Back up datasets, and build their next generations (docs/design/data.md). Start at phases.py."""
