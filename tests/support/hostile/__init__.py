"""Attackers and their input."""
