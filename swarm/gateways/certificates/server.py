"""The HTTP server that answers Traefik's own requests, and the authority's challenges."""

from __future__ import annotations

import hmac
import math
import time
from collections.abc import Collection, Sequence
from pathlib import Path

from aiohttp import web

from swarm.gateways.certificates.backends import GATE_PATH
from swarm.gateways.certificates.gate import Gate
from swarm.gateways.certificates.replica import StoreError
from swarm.gateways.certificates.served import Certificate, Served
from swarm.gateways.certificates.store import ConfigStore
from swarm.gateways.certificates.traefik import (
    CHALLENGE_PATH,
    VISIT_USER_AGENT,
    render_configuration,
)

# Each Traefik asks every second, and the list of certificates is much longer than that of domains.
_CERTIFICATES_AGE_MAX_S = 2.0
_OUTAGE_PAGE = Path(__file__).with_name("outage.html")
_OUTAGE_HEADERS = {"Retry-After": "10", "Cache-Control": "no-store", "Swarm-Outage": "true"}


def create_app(
    store: ConfigStore,
    authority: str,
    token: str,
    thumbprint: str,
    own: Collection[Certificate] = (),
    trusted: Sequence[str] = (),
    page: Path | None = None,
) -> web.Application:
    """Return the server for Traefik's bearer `token` and the ACME account with `thumbprint`.

    `own` are the user's certificates, and `trusted` the subnets of CDNs and balancers.
    `page` is the user's own page for an outage.
    """
    files, read_at = list[tuple[str, str]](), -math.inf
    gate, outage_page = Gate(store.read_domains), (page or _OUTAGE_PAGE).read_bytes()

    async def configure_traefik(request: web.Request) -> web.Response:
        nonlocal files, read_at
        sent = request.headers.get("Authorization", "")
        if not (sent.isascii() and hmac.compare_digest(sent, f"Bearer {token}")):
            raise web.HTTPForbidden(text="The bearer token is missing or wrong.\n")
        try:
            if (now := time.monotonic()) - read_at >= _CERTIFICATES_AGE_MAX_S:
                served = Served(authority, (await store.read()).certificates, own)
                files, read_at = served.list_files(), now
            domains = await store.read_domains()
        except StoreError as error:
            # After an error, Traefik keeps its configuration. An empty one would end all routes.
            response = web.Response(status=503, text=f"{error}\n")
            # Close the connection, so that Traefik's next request can reach the other replica of
            # this service, whose manager may still work.
            response.force_close()
            return response
        gate.record_states(domains)
        return web.json_response(render_configuration(domains, files, trusted, gate.list_closed()))

    async def admit_visitor(request: web.Request) -> web.Response:
        target = request.match_info["address"], int(request.match_info["port"])
        # The cluster's own visit must learn of an outage before its timeout.
        may_hold = request.headers.get("User-Agent") != VISIT_USER_AGENT
        response = web.Response(status=204)
        if not await gate.admit(target, may_hold=may_hold):
            response = web.Response(status=503, body=outage_page, headers=_OUTAGE_HEADERS)
            response.content_type, response.charset = "text/html", "utf-8"
        # A kept connection would hang if this replica's machine died.
        response.force_close()
        return response

    async def answer_challenge(request: web.Request) -> web.Response:
        # The answer is useful only to our own account (RFC 8555, section 8.3). So each replica
        # can answer every challenge without knowing the order.
        return web.Response(text=f"{request.match_info['token']}.{thumbprint}")

    app = web.Application()
    app.router.add_get("/traefik", configure_traefik)
    app.router.add_get(GATE_PATH + "{address:[0-9.]{7,15}}:{port:[0-9]{1,5}}", admit_visitor)
    app.router.add_get(CHALLENGE_PATH + "{token:[A-Za-z0-9_-]{1,256}}", answer_challenge)
    return app
