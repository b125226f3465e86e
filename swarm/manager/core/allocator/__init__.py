"""Allocate published ports and revision numbers for services."""
