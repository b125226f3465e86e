"""Decides which tasks should exist. Start at slot.py."""
