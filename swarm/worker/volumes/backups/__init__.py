"""Back up and download volumes with restic (docs/design/backups.md)."""
