"""Tests that several runtimes must pass. A test file imports them and chooses the runtime."""
