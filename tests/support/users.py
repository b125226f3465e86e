"""Users and callers for tests."""

from swarm import api

# The caller on a manager's unix socket.
ROOT = api.Caller(kind=api.CALLER_KIND_SOCKET, who="root")
