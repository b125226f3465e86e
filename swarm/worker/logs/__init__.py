"""Keeps the logs of this node's tasks, and sends them to managers (docs/design/logs.md)."""
