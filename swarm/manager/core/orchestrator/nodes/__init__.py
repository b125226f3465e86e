"""Move tasks when their node goes down, is drained or returns."""
