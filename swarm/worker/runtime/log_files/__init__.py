"""Reads and searches a task's log, which `monitor/log.py` writes as numbered segments."""
