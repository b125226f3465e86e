"""Passes a local user's uid to gRPC in the name of a unix socket."""

import re

_NAME = re.compile(r"/uid-(\d+)-\d+$")


def peer_name(uid: int, number: int) -> str:
    """Return a socket name that carries the user's uid to gRPC (see `node.local_socket`)."""
    return f"uid-{uid}-{number}"


def uid_of_peer(peer: str) -> int | None:
    """Extract the uid from gRPC's `context.peer()`, or return None if it has none."""
    found = _NAME.search(peer)
    return int(found.group(1)) if found else None
