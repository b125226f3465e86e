"""Rolling updates, and what a new revision waits for. Start at update.py."""
