"""Run other projects' clients and their tests against a node."""
