"""Render the part of Traefik's configuration that leads from a domain's routers to its tasks.

Source: Traefik's reference, "Service" and "ServersTransport". docs/design/domains.md has a picture.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from swarm.gateways.certificates.domains import Domain

Json = dict[str, Any]

PORT = 8095
OWN_URL = f"http://traefik-certificates.traefik-certificates:{PORT}"
GATE_PATH = "/gate/"
# A program that closes an idle connection can fail a POST that is on its way. So Traefik closes it
# first. Gunicorn waits only 2 s. worker/network/kernel/open_requests.py relies on this time.
IDLE_TIMEOUT_S = 1

_IDLE_CONNECTIONS_MAX = 200  # This is Traefik's default.
_PAGE_BYTES_MAX = 1 << 20
_SCHEME_BY_PROTOCOL = {"http": "http", "https": "https", "grpc": "h2c"}

# These repeat only a request that wasn't sent. None has a `timeout`, because Traefik 3.7.1 answers
# 200 if that ends during an attempt.
SHARED_MIDDLEWARES: Json = {
    "reconnect": {"retry": {"attempts": 5}},
    # This holds a request for about 12 s, in case its only task has just begun to restart.
    "reconnect-slowly": {"retry": {"attempts": 40, "initialInterval": "200ms"}},
    # A failover would pass on the first bytes of a streamed 502, with the status 200.
    "drop-502": {"errors": {"status": ["502"], "service": "noop@internal"}},
}


class Backend(NamedTuple):
    """The entries for one domain, by section, and the services at which its routers end."""

    sections: dict[str, Json]
    for_repeatable: str
    for_others: str


def render_backend(name: str, domain: Domain, *, is_closed: bool) -> Backend:
    """Return a domain's services. With `is_closed`, its port has just refused a connection."""
    gate = {
        "address": f"{OWN_URL}{GATE_PATH}{domain.address}:{domain.port}",
        "authRequestHeaders": ["User-Agent"],
        "trustForwardHeader": False,
        "maxResponseBodySize": _PAGE_BYTES_MAX,
    }
    url = f"{_SCHEME_BY_PROTOCOL[domain.protocol]}://{domain.address}:{domain.port}"
    # With a new name, Traefik opens new connections, which reach the tasks of the moment.
    transport, gated = f"{name}~{domain.pool}", f"{name}~gated"
    services = {
        name: {"loadBalancer": {"servers": [{"url": url}], "serversTransport": transport}},
        gated: _wrap(name, "reconnect", f"{name}~gate"),
    }
    sections = {
        "services": services,
        "middlewares": {f"{name}~gate": {"forwardAuth": gate}},
        "serversTransports": {transport: _render_transport(domain)},
    }
    if is_closed or domain.state != "serving":
        return Backend(sections, gated, gated)
    # This repeats a request only once, because the request itself may have crashed the task.
    # The body's limit is small, because Traefik reserves that much memory for each request.
    errors = {"status": ["502"], "maxRequestBodyBytes": 4096}
    services[f"{name}~first"] = _wrap(name, "drop-502", "reconnect")
    services[f"{name}~twice"] = {
        "failover": {"service": f"{name}~first", "fallback": gated, "errors": errors}
    }
    services[f"{name}~once"] = _wrap(name, "reconnect-slowly")
    return Backend(sections, f"{name}~twice", f"{name}~once")


def _wrap(service: str, *middlewares: str) -> Json:
    return {"weighted": {"services": [{"name": service}]}, "middlewares": middlewares}


def _render_transport(domain: Domain) -> Json:
    return {
        "insecureSkipVerify": True,  # No authority knows a task's address.
        "maxIdleConnsPerHost": _IDLE_CONNECTIONS_MAX if domain.pool else -1,
        "forwardingTimeouts": {"dialTimeout": "2s", "idleConnTimeout": f"{IDLE_TIMEOUT_S}s"},
    }
