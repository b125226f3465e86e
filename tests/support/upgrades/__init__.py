"""Clusters of older releases, and the data that each release leaves in tests/upgrades."""
