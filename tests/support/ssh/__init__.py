"""Machines that a laptop reaches with SSH."""
