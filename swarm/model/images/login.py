"""Registry credentials, and their encoding in Docker's X-Registry-Auth header."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from swarm import api
from swarm.model.images.reference import parse, server_of
from swarm.model.stacks.stacks import stack_of


@dataclass(frozen=True)
class Login:
    username: str = ""
    password: str = field(default="", repr=False)
    identity_token: str = field(default="", repr=False)

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> Login | None:
        """Parse Docker's AuthConfig JSON, ignoring the case of keys.

        Return None if it has neither a password nor an identity token.
        """
        names = ("username", "password", "identitytoken")
        login = cls(*(_text(fields, name) for name in names))
        return login if login.password or login.identity_token else None

    @classmethod
    def from_header(cls, header: str, registry: str) -> Login | None:
        """Decode an X-Registry-Auth header. Raise ValueError if it is malformed.

        Return None if it is empty or names another registry, so that credentials don't leak. As in
        Docker, a header that names no registry is accepted for any. See `restrict_to_registry`.
        """
        login, server = _decode_header(header)
        return None if server and server_of(server) != server_of(registry) else login

    def to_json(self) -> dict[str, str]:
        shown = {
            "username": self.username,
            "password": self.password,
            "identitytoken": self.identity_token,
        }
        return {key: value for key, value in shown.items() if value}

    def to_header(self, server: str) -> str:
        """Encode the credentials as the value of Docker's X-Registry-Auth header."""
        text = json.dumps(self.to_json() | {"serveraddress": server})
        return base64.urlsafe_b64encode(text.encode()).decode()

    def to_basic(self) -> str:
        """Encode the username and password as HTTP's basic authentication does."""
        return base64.b64encode(f"{self.username}:{self.password}".encode()).decode()


def login_for(service_id: str, spec: api.ServiceSpec) -> api.RegistryLogin:
    """Return the id, owner and registry of the login with which a spec's image is pulled."""
    row = api.RegistryLogin(service_id=service_id)
    if stack := stack_of(spec.annotations.labels):
        row.stack = stack
    with suppress(ValueError):
        row.registry = server_of(parse(spec.task.container.image).domain)
    # A stack may have any name, also a service's id.
    row.id = f"{'stack/' + stack if stack else service_id}@{row.registry}"
    return row


def restrict_to_registry(header: str, image: str) -> str:
    """Add the image's registry to an X-Registry-Auth header that names no registry.

    No other registry must receive the login. docker-py and Ansible, for example, send identity
    tokens without a server address.
    """
    try:
        login, server = _decode_header(header)
        return login.to_header(server_of(parse(image).domain)) if login and not server else header
    except ValueError:
        return header  # The manager rejects an invalid image, and the node an invalid login.


def _decode_header(header: str) -> tuple[Login | None, str]:
    """Return the header's login and server address, or raise ValueError if it is malformed."""
    padded = header + "=" * (-len(header) % 4)
    try:
        fields: dict[str, Any] = json.loads(base64.urlsafe_b64decode(padded) or "{}") or {}
        return Login.from_json(fields), _text(fields, "serveraddress")
    except (ValueError, AttributeError, RecursionError):
        raise ValueError("The registry login can't be read. Run `swarmctl login` again.") from None


def _text(fields: Mapping[str, Any], name: str) -> str:
    return next((str(value) for key, value in fields.items() if key.lower() == name and value), "")
