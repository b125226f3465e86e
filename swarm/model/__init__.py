"""Units, defaults, image references and states shared by managers, workers and clients.

Nothing in this package does I/O.
"""
