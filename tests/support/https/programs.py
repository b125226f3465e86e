"""The real Caddy and Pebble, as certificate authorities that need no internet."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path

from tests.support.needs import find_program
from tests.support.networks.lab import OUTSIDE_NAME, STATE, Node
from tests.support.waiting import WAIT_S, until

LETS_ENCRYPT = "acme-v02.api.letsencrypt.org"
DIRECTORY_URL = f"https://{OUTSIDE_NAME}:9443/acme/local/directory"
PEBBLE_URL = f"https://{OUTSIDE_NAME}:14000/dir"

_CADDYFILE = """{{
    admin off
    skip_install_trust
    auto_https disable_redirects
    storage file_system {folder}
}}
{name}:9443 {{
    log
    tls internal
    acme_server
}}
"""
PEBBLE_AS_LETS_ENCRYPT = f"""{LETS_ENCRYPT} {{
    tls internal
    rewrite /directory /dir
    reverse_proxy https://127.0.0.1:14000 {{
        header_up Host {LETS_ENCRYPT}
        transport http {{
            tls_insecure_skip_verify
        }}
    }}
}}
"""
DOCKER_HUB, REGISTRY_PORT = "registry-1.docker.io", 5000
REGISTRY_AS_DOCKER_HUB = f"""{DOCKER_HUB} {{
    tls internal
    # Our registry asks for a login here, and Docker then pulls nothing without one.
    respond /v2/ 200
    reverse_proxy 127.0.0.1:{REGISTRY_PORT}
}}
"""


@dataclass(frozen=True)
class Authority:
    """Caddy's ACME server at `DIRECTORY_URL`. `machine.read_log("caddy")` shows its requests."""

    machine: Node

    @property
    def root(self) -> Path:
        """The root certificate, which signs the ordered certificates and the server's own."""
        return self.machine.path(f"{STATE}/caddy/pki/authorities/local/root.crt")

    def start(self, sites: str = "") -> None:
        """Start the server, and wait until it answers. `sites` is added to its Caddyfile."""
        settings = _CADDYFILE.format(folder=f"{STATE}/caddy", name=OUTSIDE_NAME) + sites
        self.machine.path(f"{STATE}/Caddyfile").write_text(settings)
        command = f"env HOME={STATE} {find_program('caddy')} run --config {STATE}/Caddyfile"
        self.machine.spawn("caddy", command)
        ask = f"curl -sk --connect-to ::127.0.0.1: {DIRECTORY_URL} || true"
        until(lambda: "newOrder" in self.machine.shell(ask), WAIT_S, "the authority answers")

    def start_pebble(self, lifetime_s: int = 90 * 86400, flags: str = "") -> str:
        """Start Let's Encrypt's test authority at `PEBBLE_URL`, and return its root certificate.

        Caddy can't issue certificates for less than five minutes. Pebble's own HTTPS uses Caddy's
        certificate, so call `start` first.
        """
        files = f"{STATE}/caddy/certificates/local/{OUTSIDE_NAME}/{OUTSIDE_NAME}"
        settings = {
            "listenAddress": ":14000",
            "managementListenAddress": "127.0.0.1:15000",
            "certificate": f"{files}.crt",
            "privateKey": f"{files}.key",
            "httpPort": 80,
            "certificateValidityPeriod": lifetime_s,
        }
        self.machine.path(f"{STATE}/pebble.json").write_text(json.dumps({"pebble": settings}))
        # By default, Pebble waits, rejects requests and reuses validations at random.
        command = "env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0"
        command += f" {find_program('pebble')} {flags}"
        self.machine.spawn("pebble", f"{command} -config {STATE}/pebble.json")
        ask = f"curl -sfk -o /dev/null --connect-to ::127.0.0.1: {PEBBLE_URL} && curl -sfk "
        ask += "https://127.0.0.1:15000/roots/0 || true"
        return until(lambda: self.machine.shell(ask), WAIT_S, "Pebble answers")
