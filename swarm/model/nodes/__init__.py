"""The runtimes, resources and conditions that a node reports."""
