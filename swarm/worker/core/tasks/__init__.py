"""One task, from its assignment to its removal. Start at task.py."""
