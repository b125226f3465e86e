"""Decisions about the node's router, the network namespace that connects its tasks."""
