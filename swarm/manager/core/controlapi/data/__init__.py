"""Volumes, backups and transfers, and the checks that protect a service's data."""
