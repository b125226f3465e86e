"""Namespaces, mounts and processes of this machine, and test machines built from them."""
