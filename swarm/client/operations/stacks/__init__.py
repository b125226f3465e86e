"""Load, build and deploy stacks. Start at deployments.py."""
