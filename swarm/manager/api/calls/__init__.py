"""What each call passes through, and how its method reads, writes and answers."""
