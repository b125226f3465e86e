"""Verifies credentials against a registry's /v2/ endpoint, with basic or token authentication."""

from __future__ import annotations

import base64
import http.client
import json
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from urllib.error import HTTPError, URLError
from urllib.parse import urlencode, urlsplit
from urllib.request import (
    HTTPRedirectHandler,
    HTTPSHandler,
    OpenerDirector,
    ProxyHandler,
    Request,
    build_opener,
    parse_http_list,
    parse_keqv_list,
)

from swarm.client.errors import SwarmError
from swarm.client.registry_logins import Login
from swarm.model.reference import DOCKER_HUB, is_loopback

_TIMEOUT_S = 15.0
_ANSWER_MAX_BYTES = 1 << 20
_DOCKER_CERTS = Path("/etc/docker/certs.d")


class _Response(NamedTuple):
    status: int
    challenge: str
    body: bytes


class _NoRedirect(HTTPRedirectHandler):
    """Refuses redirects, so that credentials never reach another host."""

    def redirect_request(self, *_args: object, **_kwargs: object) -> None:
        return None


def check_login(server: str, login: Login) -> None:
    """Raise SwarmError if the registry is unreachable or rejects the credentials."""
    host = "registry-1.docker.io" if server == DOCKER_HUB else server
    reason = ""
    for root in _base_urls(host):
        opener = _make_opener(host)
        try:
            _log_in(opener, f"{root}/v2/", server, login)
            return
        except (OSError, http.client.HTTPException, ValueError) as error:
            reason = _describe_error(error)
    raise SwarmError(
        f"Registry {server} can't be reached ({reason}). Check its name and the network."
    )


def _log_in(opener: OpenerDirector, url: str, server: str, login: Login) -> None:
    pair = f"{login.username}:{login.password}"
    basic = f"Basic {base64.b64encode(pair.encode()).decode()}"
    answer = _http_get(opener, url)
    if answer.status == 401:
        kind, _, rest = answer.challenge.partition(" ")
        if kind.lower() == "bearer":
            answer = _request_token(opener, url, _parse_challenge(rest), login.username, basic)
            if answer.status == 200:
                answer = _http_get(opener, url, f"Bearer {_token_in(answer.body, server)}")
        else:
            answer = _http_get(opener, url, basic)
    if answer.status in (401, 403):
        raise SwarmError(f"registry {server} refused the login: incorrect username or password")
    if answer.status != 200:
        raise SwarmError(
            f"{server} doesn't answer like a registry (status {answer.status}). Check its name."
        )


def _request_token(
    opener: OpenerDirector, url: str, challenge: dict[str, str], username: str, basic: str
) -> _Response:
    realm = urlsplit(challenge.get("realm", ""))
    if realm.scheme != "https" and not (
        realm.scheme == "http" and url.startswith("http:") and is_loopback(realm.netloc)
    ):
        raise SwarmError(
            "Registry login stopped. The password would be sent to "
            f"{realm.netloc or 'nobody'} without encryption."
        )
    query = {"account": username, "client_id": "swarmctl"}
    query |= {key: challenge[key] for key in ("service", "scope") if key in challenge}
    given = f"{realm.query}&" if realm.query else ""
    return _http_get(opener, realm._replace(query=given + urlencode(query)).geturl(), basic)


def _token_in(body: bytes, server: str) -> str:
    try:
        answer: dict[str, str] = json.loads(body)
        return answer.get("token") or answer["access_token"]
    except (ValueError, KeyError, TypeError, AttributeError):
        raise SwarmError(f"Registry {server} accepted the login but sent no token.") from None


def _http_get(opener: OpenerDirector, url: str, authorization: str = "") -> _Response:
    request = Request(url)  # noqa: S310 - http or https, see _base_urls and _request_token
    if authorization:
        request.add_unredirected_header("Authorization", authorization)
    try:
        with opener.open(request, timeout=_TIMEOUT_S) as answer:
            return _Response(answer.status, "", answer.read(_ANSWER_MAX_BYTES))
    except HTTPError as error:
        with error:
            return _Response(error.code, error.headers.get("WWW-Authenticate", ""), b"")


def _parse_challenge(challenge: str) -> dict[str, str]:
    pairs = [pair for pair in parse_http_list(challenge) if "=" in pair]
    return {key.lower(): value for key, value in parse_keqv_list(pairs).items()}


def _base_urls(host: str) -> Iterator[str]:
    yield f"https://{host}"
    if is_loopback(host):
        yield f"http://{host}"


def _make_opener(host: str) -> OpenerDirector:
    trust = ssl.create_default_context()
    for file in sorted((_DOCKER_CERTS / host).glob("*.crt")):
        trust.load_verify_locations(file)
    handlers = [_NoRedirect(), HTTPSHandler(context=trust)]
    return build_opener(*handlers, *([ProxyHandler({})] if is_loopback(host) else []))


def _describe_error(error: Exception) -> str:
    cause = error.reason if isinstance(error, URLError) else error
    if isinstance(cause, OSError) and cause.strerror:
        return cause.strerror
    return " ".join(str(cause).split()) or type(cause).__name__
