"""Convert the keys of a loaded project to specs. Start at service_spec.py."""
