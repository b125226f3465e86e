"""Builds images with the BuildKit inside a Docker engine. Start at node.py.

See docs/design/images.md.
"""
