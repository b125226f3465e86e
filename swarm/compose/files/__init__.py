"""Decide what becomes of the paths that a project mounts. Start at project_files.py."""
