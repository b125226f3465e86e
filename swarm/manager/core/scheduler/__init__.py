"""Decides which node gets a task. Start at scheduler.py."""
