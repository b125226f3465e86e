"""The I/O-free logic for a node's router, the network namespace that connects its tasks."""
