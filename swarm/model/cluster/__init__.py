"""The cluster as a whole: its CA, feature level, size, users and problems."""
