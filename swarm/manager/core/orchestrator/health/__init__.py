"""Decide when a service or one of its sites counts as working."""
