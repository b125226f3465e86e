"""Back up, restore and move volumes (decision 60). Start at phases.py."""
