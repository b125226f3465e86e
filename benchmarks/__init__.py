"""Benchmarks that compare this project with Docker Swarm on one machine.

Run them as modules, for example `python -m benchmarks.suite`. docs/about/speed.md describes the
method. Each benchmark cleans up after itself, even if it is interrupted.
"""
