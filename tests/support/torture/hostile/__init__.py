"""Sends extreme values to real managers from authenticated callers (docs/about/torture.md)."""
