"""Deployments, releases and rollbacks of whole stacks. Start at stack.py."""
