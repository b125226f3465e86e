"""Dry runs on a copy of the store, for `--plan`, `explain` and drills. Start at dry_run.py."""
