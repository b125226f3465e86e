"""Control API methods for volumes, their backups and their moves."""
