"""Warnings about requests that are valid. No transaction depends on them."""
