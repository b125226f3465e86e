"""Secrets and configs, their versions in a stack, and the references to them."""
