"""Reads a user's token, and explains why managers don't accept it."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from swarm.client.endpoints import Endpoint
from swarm.client.errors import InvalidTokenError
from swarm.model.limits import TOKEN_RENEWAL_NS
from swarm.model.quoting import quote_word
from swarm.model.time.durations import NS_PER_SECOND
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


def user_name_of(credentials: api.Credentials) -> str:
    from swarm.security.certificates import identity_of

    return identity_of(credentials.certificate_pem).name


def is_ending(credentials: api.Credentials) -> bool:
    """Return True if the token has expired, or if the cluster warns that it soon will."""
    from swarm.security.certificates import validity_of

    try:
        _, end = validity_of(credentials.certificate_pem)
    except SecurityError:
        return False
    return (end - datetime.now(UTC)).total_seconds() * NS_PER_SECOND < TOKEN_RENEWAL_NS


def find_token_problem(
    credentials: api.Credentials, context: str, endpoints: Sequence[Endpoint]
) -> str:
    """Return why a TLS handshake can't succeed with this token, or "" if all local checks pass.

    `context` names the context that has the token. It is "" for SWARM_TOKEN.
    """
    from swarm.security.certificates import check_pair, validity_of

    try:
        check_pair(credentials.certificate_pem, credentials.key_pem)
    except SecurityError:
        return "Your token is damaged. Ask an admin for a new one."
    start, end = validity_of(credentials.certificate_pem)
    now = datetime.now(UTC)
    if now > end:
        advice = _advise_renewal(credentials, context, endpoints)
        return f"Your token expired at {end:%Y-%m-%d %H:%M} UTC. {advice}"
    if now < start:
        return f"Your token is not valid before {start:%Y-%m-%d %H:%M} UTC. Check your clock."
    return ""


def _advise_renewal(
    credentials: api.Credentials, context: str, endpoints: Sequence[Endpoint]
) -> str:
    """Say how to get a new token. No step needs the old one, which may be the cluster's last."""
    create = f"swarmctl user token create {user_name_of(credentials)}"
    advice = f"An admin, or root on a manager, gets a new one with `{create}`."
    if not context:
        return f"{advice} Put it into SWARM_TOKEN."
    advice += f" Save it here with `swarmctl context create {context} --token-stdin`."
    for login in (one.ssh for one in endpoints if one.ssh):
        init = f"swarmctl -c {context} init {quote_word(str(login))}"
        return f"{advice}\nIf you can become root on {login.host}, this does both: `{init}`"
    return advice


def is_from_former_root(credentials: api.Credentials) -> bool:
    """Return True if a context has saved a newer root than the one that issued its token."""
    from swarm.security.certificates import load_certificates

    pems = credentials.certificate_pem, credentials.root_certificate_pem
    try:
        certificate, root = (load_certificates(pem)[0] for pem in pems)
    except SecurityError:
        return False
    return certificate.issuer != root.subject
