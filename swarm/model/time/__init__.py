"""Timestamps, timers and cron expressions. The caller passes in the current time."""
