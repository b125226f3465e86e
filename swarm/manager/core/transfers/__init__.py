"""Back up, restore and move volumes (docs/design/data.md). Start at phases.py."""
