"""Which nodes keep which images."""
