"""Stacks that come with swarmctl. known.py lists them, and addon.py prepares one.

See docs/design/deployments.md.
"""
