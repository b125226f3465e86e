"""`swarmctl volume` and `backup-target`: volumes, their backups and their moves."""
