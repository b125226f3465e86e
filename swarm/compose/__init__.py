"""Loads, validates and merges Compose files, and converts them to service specs.

This package never contacts a cluster. It reads files only through a function that the caller
supplies.
"""
