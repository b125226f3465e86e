"""Loading, validation and merging of Compose files, and their conversion to service specs.

This package never contacts a cluster. It reads files only through a function that the caller
supplies.
"""
