"""Builds images with the BuildKit inside a Docker engine (decision 85). Start at node.py."""
