"""What needs a person's attention, and which channel has been told about it."""
