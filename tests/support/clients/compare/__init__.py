"""Type the same `docker` commands on our cluster and on a real Docker Swarm, and compare.

`python -m tests.support.clients.compare day` types day.txt. It needs root, and dockerd for
Docker's side. script.py describes the format of the command files.
"""
