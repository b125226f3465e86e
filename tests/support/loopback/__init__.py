"""Real managers and nodes on this machine's loopback addresses."""
