"""`swarmctl backup`: makes, lists and restores backups, and manages their targets."""
