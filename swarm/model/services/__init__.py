"""Services and their tasks: modes, defaults, labels, restarts, updates and health."""
