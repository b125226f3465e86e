"""Volumes, backups and transfers."""
