"""The data that each release leaves in tests/upgrades, and the code that writes and reads it."""
