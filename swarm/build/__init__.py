"""Dockerfile parsing, .dockerignore matching and archive extraction for image builds."""
