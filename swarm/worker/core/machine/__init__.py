"""The machine's conditions, disk, usage and shutdown."""
