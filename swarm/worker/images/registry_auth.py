"""Decoding of registry credentials in Docker's X-Registry-Auth format."""

from __future__ import annotations

import base64
import json

from swarm.model.reference import parse, server_of
from swarm.worker.runtime.port import RuntimeRefused


def decode_login(reference: str, registry_auth: str) -> dict[str, str]:
    """Decode a login into `username` and `password`, or `identitytoken`.

    Return an empty dict if the login is for a different registry than the image's, so that
    credentials don't leak. Raise RuntimeRefused if it can't be decoded.
    """
    if not registry_auth:
        return {}
    try:
        padded = registry_auth + "=" * (-len(registry_auth) % 4)
        login: dict[str, str] = json.loads(base64.urlsafe_b64decode(padded))
        server = login.get("serveraddress", "")
    except (ValueError, AttributeError):
        raise RuntimeRefused(
            "The registry login can't be read. Run `swarmctl login` again.", "registry_auth"
        ) from None
    if server and server_of(server) != server_of(parse(reference).name):
        return {}
    return login
