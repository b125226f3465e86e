"""Tells agents what to run, and ingests their heartbeats and reports. Start at sessions.py."""
