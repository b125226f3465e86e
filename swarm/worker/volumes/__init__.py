"""Copies of volumes: snapshots, backups and moves (docs/design/data.md)."""
