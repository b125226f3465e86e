"""Identify, limit and forward calls, and give their methods a way to read and write."""
