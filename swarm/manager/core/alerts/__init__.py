"""Finds the problems that need a person, and decides when each channel is notified."""
