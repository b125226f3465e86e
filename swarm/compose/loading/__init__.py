"""The steps with which loader.py turns the text of Compose files into one project."""
