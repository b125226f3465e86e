"""Copies of volumes: snapshots, backups and moves (decision 60)."""
