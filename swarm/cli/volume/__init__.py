"""`swarmctl volume`: manages volumes, and moves and replaces their data."""
