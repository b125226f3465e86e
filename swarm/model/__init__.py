"""The rules that managers, workers and clients share, with a folder for each noun.

Nothing in this package does I/O. Code that has only one user belongs with that user.
"""
