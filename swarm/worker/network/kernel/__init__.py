"""Blocking wrappers around the Linux networking APIs used to build a node's router."""
