"""Keeps the store equal on all managers. raft/ is the algorithm, and consensus.py drives it."""
