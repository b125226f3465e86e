"""Nodes that are ready for the add-on https, and an outside machine with the authority."""

from __future__ import annotations

import json
import secrets
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from swarm import api
from tests.support.https.images import load_images
from tests.support.https.programs import (
    DIRECTORY_URL,
    LETS_ENCRYPT,
    PEBBLE_AS_LETS_ENCRYPT,
    REGISTRY_AS_DOCKER_HUB,
    Authority,
)
from tests.support.https.visitor import Visitor
from tests.support.networks.lab import IMAGE, Lab, Node, start_lab, start_name_server
from tests.support.networks.traffic import Target
from tests.support.paths import ROOT

STACK_FILE = ROOT / "deploy" / "traefik.yml"
DOMAIN = "shop.example.com"


class HttpsSite:
    """A cluster with the base images and secret. No authority runs, and nothing is deployed."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.authority = Authority(lab.outside)
        self.secret = secrets.token_hex(32)

    def point_domain(self, domain: str) -> None:
        """Make the domain resolve to all nodes, for the authority and the outside machine."""
        _add_hosts(self.lab.outside, domain, self.lab.nodes)

    def write_compose_file(self, name: str, **sections: Any) -> Path:
        path = self.lab.outside.path(f"/run/{name}.yml")
        path.write_text(json.dumps({"version": "3.8", **sections}))
        return path

    def deploy_traefik(self, values: str = "") -> None:
        """Enable the add-on. It trusts the authority only if that has been started before."""
        root = f'"$(cat {self.authority.root})"' if self.authority.root.exists() else ""
        authority = f"ACME_DIRECTORY={DIRECTORY_URL} ACME_ROOT={root}"
        self.lab.swarmctl(f"addon enable https -y {authority} {values}")

    def application_file(
        self, name: str, domain: str, replicas: int, *, has_labels: bool = False
    ) -> Path:
        """Write a stack whose service `web` runs the test server.

        With `has_labels`, it has the labels that users bring from Docker Swarm, and no x-domains.
        """
        deploy: dict[str, Any] = {"replicas": replicas, "restart_policy": {"delay": "100ms"}}
        web = {
            "image": IMAGE,
            "volumes": ["/usr:/usr:ro"],
            "environment": {"TASK_ID": "{{.Task.ID}}"},
            "healthcheck": {
                "test": "busybox nc 127.0.0.1 80 </dev/null",
                "interval": "2s",
                "start_period": "2m",
            },
            "deploy": deploy,
        }
        if not has_labels:
            return self.write_compose_file(
                name, services={"web": web | {"x-domains": [f"{domain}:80"]}}
            )
        deploy["labels"] = [
            "traefik.enable=true",
            "traefik.swarm.lbswarm=true",
            f"traefik.http.routers.{name}.rule=Host(`{domain}`)",
            f"traefik.http.routers.{name}.tls.certresolver=le",
            f"traefik.http.services.{name}.loadbalancer.server.port=80",
        ]
        services = {"web": web | {"networks": ["traefik-public"]}}
        networks = {"traefik-public": {"external": True}}
        return self.write_compose_file(name, services=services, networks=networks)

    def deploy_application(
        self, name: str = "shop", domain: str = DOMAIN, replicas: int = 3
    ) -> None:
        """Deploy the service NAME_web without waiting for its tasks."""
        path = self.application_file(name, domain, replicas)
        self.lab.swarmctl(f"stack deploy --detach -c {path} {name}")

    def list_targets(self, visitor: Visitor | None = None) -> list[Target]:
        """Return port 443 of each node. The default visitor accepts any certificate for DOMAIN."""
        visitor = visitor or Visitor(self.lab.outside.process, DOMAIN)
        return [Target(visitor, node.address, 443) for node in self.lab.nodes]


@contextmanager
def start_site(workers: int = 2, **options: Any) -> Generator[HttpsSite]:
    """Yield three managers and the workers on the runtime oci. DOMAIN resolves to all of them."""
    with start_lab(workers=workers, **options) as lab:
        site = HttpsSite(lab)
        load_images(lambda archive: lab.swarmctl(f"image load <{archive}"))
        spec = api.SecretSpec(annotations={"name": "certificates-key"}, data=site.secret.encode())
        lab.client.secrets.create(spec)
        site.point_domain(DOMAIN)
        yield site


def replace_internet(outside: Node, nodes: Sequence[Node], visitor: Node, sites: str = "") -> str:
    """Run Pebble under the name of Let's Encrypt, and return the root certificate of its API.

    DOMAIN leads to the nodes. The visitor's machine trusts only what Pebble issues.
    `sites` is added to the Caddyfile of the outside machine.
    """
    start_name_server(outside, nodes, LETS_ENCRYPT)
    for machine in (outside, visitor):
        _add_hosts(machine, DOMAIN, nodes)
    authority = Authority(outside)
    authority.start(PEBBLE_AS_LETS_ENCRYPT + REGISTRY_AS_DOCKER_HUB + sites)
    visitor.path("/etc/ssl/certs/ca-certificates.crt").write_text(authority.start_pebble())
    # On a busy machine, Traefik can load a certificate after the deployment has ended.
    for home in (visitor.path("/root"), *visitor.path("/home").glob("anna")):
        (home / ".curlrc").write_text("retry 90\nretry-delay 1\nretry-all-errors\n")
    return authority.root.read_text()


def _add_hosts(machine: Node, domain: str, nodes: Sequence[Node]) -> None:
    with machine.path("/etc/hosts").open("a") as hosts:
        hosts.writelines(f"{node.address} {domain}\n" for node in nodes)
