"""Stacks that come with swarmctl (decision 94). known.py lists them, and addon.py prepares one."""
