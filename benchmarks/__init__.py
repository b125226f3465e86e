"""Benchmarks that compare this project with Docker Swarm and etcd on one machine.

Run them as modules, for example `python -m benchmarks.writes`. docs/about/speed.md describes the
method. Each benchmark cleans up after itself, even if it is interrupted.
"""
