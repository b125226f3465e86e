"""The cluster itself: its managers, its CA, its feature level and its recovery."""
