"""List, load, pin and build images."""
