"""The work that only the leader does. reconciler.py runs all of its control loops."""
