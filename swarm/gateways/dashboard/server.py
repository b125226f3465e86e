"""The dashboard's HTTP server: the login, the page's files and the WebSocket."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import re
import signal
import socket
import ssl
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from aiohttp import WSCloseCode, web
from aiohttp.typedefs import Handler

from swarm.client import Client, SwarmError
from swarm.gateways.dashboard.access import (
    ForbiddenError,
    IpNetwork,
    Login,
    NamedByProxy,
    Policy,
    Sender,
    Session,
    address_behind_proxy,
    check_encrypted,
    check_host,
    check_origin,
)
from swarm.gateways.dashboard.audiences import Audience, Audiences
from swarm.gateways.dashboard.tab import Tab
from swarm.gateways.dashboard.threads import call_in_thread
from swarm.host.sockets.http_server import LoginThrottle, serve_http, trust_client
from swarm.model.calls.acting import Visitor
from swarm.model.limits import HTTP_FROM_STRANGERS, HTTPS_FROM_STRANGERS
from swarm.security.errors import SecurityError
from swarm.security.user_tokens import token_id_of

_STATIC = Path(__file__).parent / "static"
_INDEX = _STATIC / "index.html"
# Each tab costs memory and threads. Each audience has this limit, so none can lock another out.
TABS_MAX = 100
# A user's largest message is a Compose file. Guests send only short requests.
_USER_MESSAGE_BYTES_MAX = 2 << 20
_GUEST_MESSAGE_BYTES_MAX = 128 << 10
# A stranger who stops reading a file keeps a few chunks in memory for each connection.
_FILE_CHUNK_BYTES = 32 << 10
# A login fails if the managers have no leader for this long.
_LOGIN_S = 10.0
# A tab that doesn't answer a ping is closed, which ends its terminals.
_PING_S = 20.0
# On exit, tabs get this long to close. A frozen browser would otherwise keep the server running.
_CLOSE_S = 1.0


class TlsFiles:
    """A certificate and its key, which are read again after a renewal.

    The constructor raises OSError if they can't be used.
    """

    def __init__(self, certificate: Path, key: Path) -> None:
        self._paths = certificate, key
        self._changed_at: list[int] = []
        self._load_if_changed()

    async def get_context(self) -> ssl.SSLContext:
        with suppress(OSError):  # A renewal may have replaced only one of the files so far.
            self._load_if_changed()
        return self._context

    def _load_if_changed(self) -> None:
        changed_at = [path.stat().st_mtime_ns for path in self._paths]
        if changed_at != self._changed_at:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*self._paths, password=b"")
            self._context, self._changed_at = context, changed_at


@dataclass(frozen=True, slots=True)
class Settings:
    policy: Policy
    # If there are any, requests must come from these addresses.
    proxies: Sequence[IpNetwork] = ()
    tls: TlsFiles | None = None
    # The host names under which browsers may open the dashboard, besides its addresses.
    allowed_hosts: Collection[str] = ()
    grafana_url: str = ""


async def serve(client: Client, listening: socket.socket, settings: Settings) -> None:
    """Serve the dashboard until SIGINT or SIGTERM arrives."""
    stop, tls = asyncio.Event(), settings.tls
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    app = _Server(client, listening, settings).app
    limits = HTTPS_FROM_STRANGERS if tls else HTTP_FROM_STRANGERS
    async with serve_http(app, listening, limits, tls_context=tls.get_context if tls else None):
        await stop.wait()


class _Server:
    def __init__(self, client: Client, listening: socket.socket, settings: Settings) -> None:
        self._client = client
        self._settings = settings
        self._login = settings.policy if isinstance(settings.policy, Login) else None
        self._audiences = Audiences(client, self._end_sessions)
        self._throttle = LoginThrottle()
        self._address, port, *_ = listening.getsockname()
        # Browsers share cookies between ports, so two dashboards need different names.
        self._cookie_name = f"swarm-ui-{port}"
        self._sockets: set[web.WebSocketResponse] = set()
        files = filter(Path.is_file, _STATIC.rglob("*"))
        self._file_by_name = {file.relative_to(_STATIC).as_posix(): file for file in files}
        self._headers = _security_headers(_INDEX.read_text())
        self.app = web.Application(middlewares=[self._check_access])
        self.app.on_response_prepare.append(self._add_headers)
        self.app.on_shutdown.append(self._close_sockets)
        self.app.on_cleanup.append(lambda _: self._audiences.close())
        self.app.router.add_get("/login", self._redeem_link, allow_head=False)
        self.app.router.add_get("/session", self._describe_session)
        self.app.router.add_post("/session", self._log_in)
        self.app.router.add_delete("/session", self._log_out)
        self.app.router.add_get("/socket", self._serve_tab)
        self.app.router.add_get("/static/{name:.*}", self._serve_file)
        self.app.router.add_get("/{page:.*}", self._serve_page)

    @web.middleware
    async def _check_access(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        host = request.headers.get("Host", "")
        try:
            check_host(host, self._address, self._settings.allowed_hosts)
            check_origin(request.headers.get("Origin"), host)
            # The page's files are needed for the login, and say nothing about the cluster.
            sender = self._identify_sender(request)
            if self._login is None:
                self._settings.policy.admit(sender, time.time())
            return await handler(request)
        except ForbiddenError as error:
            raise web.HTTPForbidden(text=f"{error}\n") from None

    def _identify_sender(self, request: web.Request) -> Sender:
        policy, address = self._settings.policy, request.remote or ""
        if self._settings.proxies:
            forwarded_for = ",".join(request.headers.getall("X-Forwarded-For", ()))
            address = address_behind_proxy(address, forwarded_for, self._settings.proxies)
        names = (
            request.headers.getall(policy.header, ()) if isinstance(policy, NamedByProxy) else ()
        )
        cookie = request.cookies.get(self._cookie_name, "")
        return Sender(address, cookie, request.query.get("key", ""), names)

    def _admit_visitor(self, request: web.Request) -> Visitor | None:
        return self._settings.policy.admit(self._identify_sender(request), time.time())

    def _require_login(self) -> Login:
        if self._login is None:
            raise web.HTTPSeeOther("/")
        return self._login

    async def _redeem_link(self, request: web.Request) -> web.Response:
        session = self._require_login().redeem_code(request.query.get("code", ""))
        # After an HTTP redirect from another site, the browser would withhold a strict cookie.
        page = web.Response(text=redirect_page(f"/#key={session.key}"), content_type="text/html")
        return self._with_cookie(page, session, is_secure=False)

    async def _describe_session(self, request: web.Request) -> web.Response:
        """Say why a login is needed, if it is. A page can't see why its WebSocket was refused."""
        try:
            self._admit_visitor(request)
        except ForbiddenError as error:
            return web.json_response({"loginReason": str(error)})
        return web.json_response({})

    async def _log_in(self, request: web.Request) -> web.Response:
        """Start a session for the token in the body. Only the token's id is kept."""
        login, sender = self._require_login(), self._identify_sender(request)
        origin = request.headers.get("Origin", "")
        check_encrypted(origin)
        token = (await request.read()).decode(errors="replace")
        await self._throttle.obey_rate_limit(request)
        try:
            visitor = Visitor(token_id_of(token), address=sender.address)
            with self._client.clone(acts_as=visitor) as client:
                await asyncio.wait_for(call_in_thread(client.users.get_caller), _LOGIN_S)
        except SecurityError as error:
            raise ForbiddenError(error) from None
        except SwarmError as error:
            raise ForbiddenError(error.reason) from None
        except TimeoutError:
            raise web.HTTPServiceUnavailable(text="The managers don't answer. Try again.") from None
        login.end_session(sender.cookie)
        session = login.start_session(visitor.token_id, time.time())
        response = web.json_response({"key": session.key})
        return self._with_cookie(response, session, is_secure=origin.startswith("https://"))

    async def _log_out(self, request: web.Request) -> web.Response:
        self._admit_visitor(request)
        self._require_login().end_session(self._identify_sender(request).cookie)
        response = web.Response(status=204)
        response.del_cookie(self._cookie_name)
        return response

    def _with_cookie(
        self, response: web.Response, session: Session, *, is_secure: bool
    ) -> web.Response:
        response.set_cookie(
            self._cookie_name, session.cookie, secure=is_secure, httponly=True, samesite="Strict"
        )
        response.headers["Cache-Control"] = "no-store"
        return response

    def _end_sessions(self, visitor: Visitor | None, reason: str) -> None:
        if self._login is not None:
            self._login.reject_token(visitor.token_id if visitor else None, reason)

    async def _serve_file(self, request: web.Request) -> web.FileResponse:
        file = self._file_by_name.get(request.match_info["name"])
        if file is None:
            raise web.HTTPNotFound
        return web.FileResponse(file, _FILE_CHUNK_BYTES)

    async def _serve_page(self, _request: web.Request) -> web.FileResponse:
        return web.FileResponse(_INDEX)

    async def _serve_tab(self, request: web.Request) -> web.WebSocketResponse:
        visitor = self._admit_visitor(request)
        async with self._audiences.join_audience(visitor) as audience:
            if audience.tab_count > TABS_MAX:
                raise web.HTTPServiceUnavailable(
                    text=f"The dashboard is already open in {TABS_MAX} tabs. Close one of them.\n"
                )
            size_max = _GUEST_MESSAGE_BYTES_MAX if audience.is_guests else _USER_MESSAGE_BYTES_MAX
            tab_socket = web.WebSocketResponse(heartbeat=_PING_S, max_msg_size=size_max)
            if tab_socket.can_prepare(request):
                trust_client(request)
            self._sockets.add(tab_socket)
            try:
                await tab_socket.prepare(request)
                hello = {
                    "name": visitor.name if visitor else "",
                    "canLogOut": self._login is not None,
                    "grafana": self._settings.grafana_url,
                }
                await tab_socket.send_json({"hello": hello})
                tab = Tab(tab_socket, audience.feed, visitor, audience.call_limit)
                await tab.serve(lambda: self._is_admitted(request, audience))
            finally:
                self._sockets.remove(tab_socket)
        return tab_socket

    def _is_admitted(self, request: web.Request, audience: Audience) -> bool:
        with suppress(ForbiddenError):
            self._admit_visitor(request)
            return not audience.has_ended
        return False

    async def _add_headers(self, _request: web.Request, response: web.StreamResponse) -> None:
        response.headers.update(self._headers)
        response.headers.setdefault("Cache-Control", "no-cache")

    async def _close_sockets(self, _app: web.Application) -> None:
        closing = (one.close(code=WSCloseCode.GOING_AWAY) for one in self._sockets if one.prepared)
        with suppress(TimeoutError):
            await asyncio.wait_for(asyncio.gather(*closing), _CLOSE_S)


def redirect_page(url: str) -> str:
    """Return an HTML page that sends the browser to `url`, which must need no escaping."""
    return f'<!doctype html><title>swarm</title><meta http-equiv="refresh" content="0; url={url}">'


def _security_headers(index: str) -> dict[str, str]:
    """Return headers that let the page load only its own files, and run only its own scripts."""
    inline_scripts = re.findall(r"<script[^>]*>([^<]+)</script>", index)
    digests = (base64.b64encode(hashlib.sha256(one.encode()).digest()) for one in inline_scripts)
    rules = (
        "default-src 'self'",
        "script-src 'self' " + " ".join(f"'sha256-{digest.decode()}'" for digest in digests),
        # The terminal library writes inline styles (xterm.js#4445).
        "style-src 'self' 'unsafe-inline'",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
    )
    return {
        "Content-Security-Policy": "; ".join(rules),
        "Referrer-Policy": "no-referrer",
        "X-Content-Type-Options": "nosniff",
    }
