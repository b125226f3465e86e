"""Reads a user's token, and explains why managers don't accept it."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING

from swarm.client.errors import InvalidTokenError
from swarm.security.errors import SecurityError

if TYPE_CHECKING:
    from swarm import api


def read_token(token: str, source: str) -> api.Credentials:
    """Return a token's contents. Raise InvalidTokenError, whose message begins with `source`."""
    from swarm.security.user_tokens import parse_token

    try:
        return parse_token(token)
    except SecurityError as error:
        raise InvalidTokenError(f"{source}: {error}") from None


def cluster_id_of(credentials: api.Credentials) -> str:
    """Return the id of a token's cluster, or "" if the token is damaged."""
    from swarm.security.certificates import identity_of

    try:
        return identity_of(credentials.certificate_pem).cluster_id
    except SecurityError:
        return ""


def find_token_problem(credentials: api.Credentials) -> str:
    """Return why a TLS handshake can't succeed with this token, or "" if all local checks pass."""
    from swarm.security.certificates import check_pair, validity_of

    try:
        check_pair(credentials.certificate_pem, credentials.key_pem)
    except SecurityError:
        return "Your token is damaged. Ask an admin for a new one."
    start, end = validity_of(credentials.certificate_pem)
    now = datetime.now(UTC)
    if now > end:
        return f"Your token expired at {end:%Y-%m-%d %H:%M} UTC. Ask an admin for a new one."
    if now < start:
        return f"Your token is not valid before {start:%Y-%m-%d %H:%M} UTC. Check your clock."
    return ""


def is_from_former_root(credentials: api.Credentials) -> bool:
    """Return True if a context has saved a newer root than the one that issued its token."""
    from swarm.security.certificates import load_certificates

    pems = credentials.certificate_pem, credentials.root_certificate_pem
    try:
        certificate, root = (load_certificates(pem)[0] for pem in pems)
    except SecurityError:
        return False
    return certificate.issuer != root.subject
