"""The names and labels of a stack's objects."""
