"""Find out who has sent a request to the dashboard. The managers decide what that person may do.

A dashboard has one of three policies: `Login` with a link or a token, `ReadOnly` for a screen on
the wall, and `NamedByProxy` for a proxy that does the login. There is no I/O here.
"""

from __future__ import annotations

import hmac
import ipaddress
import math
import secrets
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from functools import partial
from urllib.parse import urlsplit

from swarm.model.calls.acting import Visitor, is_valid_name

IpNetwork = ipaddress.IPv4Network | ipaddress.IPv6Network

# No user can have this name, so the managers treat it as a viewer without stacks.
GUEST = Visitor(name="(guest)")
# A browser that somebody has left behind is logged out by the next day.
SESSION_S = 24 * 3600.0
# Each browser needs one session. A further login ends the token's oldest session.
SESSIONS_PER_TOKEN_MAX = 20
_new_secret = partial(secrets.token_urlsafe, 24)


class ForbiddenError(Exception):
    """The request is refused. The message is shown to its sender."""


@dataclass(frozen=True, slots=True)
class Sender:
    """The parts of a request that identify its sender."""

    address: str
    cookie: str
    key: str
    user_names: Sequence[str]


@dataclass(slots=True)
class Session:
    """One browser's login. Without `token_id`, it has the rights of `swarmctl ui` itself.

    Browsers send a cookie to every port of a host, so another server there could steal it. A
    request therefore also needs the key, which only pages from the dashboard's port can read.
    """

    token_id: str | None
    expires_at: float
    cookie: str = field(default_factory=_new_secret)
    key: str = field(default_factory=_new_secret)
    end_reason: str = ""


class Login:
    """Admits people with a token. With `has_link`, the first browser with `code` needs none."""

    def __init__(self, *, has_link: bool) -> None:
        self.code = _new_secret() if has_link else ""
        self._session_by_cookie: dict[str, Session] = {}

    def redeem_code(self, code: str) -> Session:
        """Use up the link's code. Raise ForbiddenError if it is wrong or was used before."""
        if not self.code or not _is_same(code, self.code):
            raise ForbiddenError("This link works only once. Run `swarmctl ui` to get a new one.")
        self.code = ""
        return self._add_session(Session(None, math.inf))

    def start_session(self, token_id: str, now: float) -> Session:
        """Return a new session for a token that a manager has accepted."""
        sessions = list(self._session_by_cookie.values())
        own = [session for session in sessions if session.token_id == token_id]
        expired = [session for session in sessions if session.expires_at <= now]
        for session in (*own[: 1 - SESSIONS_PER_TOKEN_MAX], *expired):
            self.end_session(session.cookie)
        return self._add_session(Session(token_id, now + SESSION_S))

    def end_session(self, cookie: str) -> None:
        self._session_by_cookie.pop(cookie, None)

    def reject_token(self, token_id: str | None, reason: str) -> None:
        """End all sessions of a token. Their browsers are shown the reason."""
        for session in self._session_by_cookie.values():
            if session.token_id == token_id:
                session.end_reason = reason

    def admit(self, sender: Sender, now: float) -> Visitor | None:
        """Return the sender, or None if it has come through the link."""
        session = self._session_by_cookie.get(sender.cookie)
        if session is None or not _is_same(sender.key, session.key):
            raise ForbiddenError("You aren't logged in.")
        if session.end_reason or session.expires_at <= now:
            raise ForbiddenError(session.end_reason or "Your session has expired.")
        return None if session.token_id is None else Visitor(session.token_id, "", sender.address)

    def _add_session(self, session: Session) -> Session:
        self._session_by_cookie[session.cookie] = session
        return session


class ReadOnly:
    """Admits everybody as a viewer without stacks."""

    def admit(self, sender: Sender, _now: float) -> Visitor:
        return GUEST._replace(address=sender.address)


@dataclass(frozen=True, slots=True)
class NamedByProxy:
    """Admits the people whom a proxy names in `header`. Use it only with `address_behind_proxy`."""

    header: str

    def admit(self, sender: Sender, _now: float) -> Visitor:
        # If the header appears twice, the browser may have sent one copy to claim another name.
        if len(sender.user_names) != 1 or not is_valid_name(sender.user_names[0]):
            raise ForbiddenError(f"The proxy must send exactly one user name in {self.header}.")
        return Visitor(name=sender.user_names[0], address=sender.address)


Policy = Login | ReadOnly | NamedByProxy


def address_behind_proxy(peer: str, forwarded_for: str, proxies: Sequence[IpNetwork]) -> str:
    """Return the browser's address. Raise ForbiddenError unless `peer` is one of the proxies."""
    address = _parse_address(peer)
    if address is None or not any(address in network for network in proxies):
        raise ForbiddenError("This dashboard accepts requests only through its proxy.")
    # The proxy adds the last address. The browser may have made up the others.
    return str(_parse_address(forwarded_for.rpartition(",")[2].strip()) or address)


def check_host(host: str, listen_address: str, allowed_names: Collection[str]) -> None:
    """Raise ForbiddenError unless the Host header names this dashboard.

    This stops a website from pointing its own DNS name at the dashboard (DNS rebinding). The port
    is ignored, because an SSH tunnel may change it.
    """
    name = _hostname_of(host)
    address, listening = _parse_address(name), _parse_address(listen_address)
    is_own_address = (
        address is not None
        and listening is not None
        and (listening.is_unspecified or address == listening)
    )
    if not (is_own_address or name == "localhost" or name in allowed_names):
        raise ForbiddenError(
            "This dashboard doesn't answer to this host name. Allow the name with `swarmctl ui "
            "--allow-host NAME`."
        )


def check_origin(origin: str | None, host: str) -> None:
    """Raise ForbiddenError if a page of another site has sent the request."""
    if origin is not None and origin not in (f"http://{host}", f"https://{host}"):
        raise ForbiddenError("This dashboard accepts requests only from its own pages.")


def check_encrypted(origin: str) -> None:
    """Raise ForbiddenError unless the page that logs in has come over HTTPS or from loopback."""
    name = _hostname_of(origin.removeprefix("http://"))
    address = _parse_address(name)
    is_loopback = name == "localhost" or (address is not None and address.is_loopback)
    if not (origin.startswith("https://") or is_loopback):
        raise ForbiddenError("You can log in only over HTTPS. Open the address with https://.")


def _hostname_of(host: str) -> str:
    try:
        return urlsplit(f"//{host}").hostname or ""
    except ValueError:
        return ""


def _parse_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def _is_same(given: str, secret: str) -> bool:
    return hmac.compare_digest(given.encode(errors="replace"), secret.encode())
