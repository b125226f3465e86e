"""Five nodes that are ready for deploy/traefik.yml, and an outside machine with the authority."""

from __future__ import annotations

import json
import secrets
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from swarm import api
from tests.support.https.certificates_image import python_mounts, write_certificates_image
from tests.support.https.programs import (
    DIRECTORY_URL,
    Authority,
    traefik_mount,
    write_traefik_image,
)
from tests.support.https.visitor import Visitor
from tests.support.networks.lab import IMAGE, Lab, start_lab
from tests.support.networks.traffic import Target
from tests.support.paths import ROOT

STACK_FILE = ROOT / "deploy" / "traefik.yml"
DOMAIN = "shop.example.com"


class Site:
    """A cluster with the stack's images and secret. No authority runs, and nothing is deployed."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.authority = Authority(lab.outside)
        self.secret = secrets.token_hex(32)

    def load_images(self, swarmctl: Callable[[str], str]) -> None:
        """Load the images of the stack. `swarmctl` runs the program with the given arguments."""
        archive = self.lab.outside.path("/run/stack-image.tar")
        for write_image in (write_traefik_image, write_certificates_image):
            write_image(archive)
            swarmctl(f"image load <{archive}")

    def point_domain(self, domain: str) -> None:
        """Make the domain resolve to all nodes, for the authority and the outside machine."""
        with self.lab.outside.path("/etc/hosts").open("a") as hosts:
            hosts.writelines(f"{node.address} {domain}\n" for node in self.lab.nodes)

    def write_compose_file(self, name: str, **sections: Any) -> Path:
        path = self.lab.outside.path(f"/run/{name}.yml")
        path.write_text(json.dumps({"version": "3.8", **sections}))
        return path

    def traefik_files(self) -> list[str]:
        """Return the flags of `stack deploy` for the stack file with this machine's programs.

        The stack trusts the authority only if that has been started before.
        """
        environment = {"ACME_DIRECTORY": DIRECTORY_URL}
        certificates = {"volumes": python_mounts(), "environment": environment}
        services = {"traefik": {"volumes": [traefik_mount()]}, "certificates": certificates}
        configs = {}
        if self.authority.root.exists():
            configs["root.crt"] = {"file": str(self.authority.root)}
            certificates["configs"] = ["root.crt"]
            environment["REQUESTS_CA_BUNDLE"] = "/root.crt"
        programs = self.write_compose_file("programs", services=services, configs=configs)
        return ["-c", str(STACK_FILE), "-c", str(programs)]

    def deploy_traefik(self) -> None:
        self.lab.swarmctl(f"stack deploy --detach {' '.join(self.traefik_files())} traefik")

    def application_file(self, name: str, domain: str, replicas: int) -> Path:
        """Write a stack whose service `web` runs the test server.

        It has the `certresolver` label that users bring from Docker Swarm. test_page.py covers the
        documented `tls=true`.
        """
        web = {
            "image": IMAGE,
            "volumes": ["/usr:/usr:ro"],
            "environment": {"TASK_ID": "{{.Task.ID}}"},
            "networks": ["traefik-public"],
            "healthcheck": {
                "test": "busybox nc 127.0.0.1 80 </dev/null",
                "interval": "2s",
                "start_period": "2m",
            },
            "deploy": {
                "replicas": replicas,
                "restart_policy": {"delay": "100ms"},
                "labels": [
                    "traefik.enable=true",
                    "traefik.swarm.lbswarm=true",
                    f"traefik.http.routers.{name}.rule=Host(`{domain}`)",
                    f"traefik.http.routers.{name}.tls.certresolver=le",
                    f"traefik.http.services.{name}.loadbalancer.server.port=80",
                ],
            },
        }
        networks = {"traefik-public": {"external": True}}
        return self.write_compose_file(name, services={"web": web}, networks=networks)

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
def start_site() -> Generator[Site]:
    """Yield three managers and two workers on the runtime oci. DOMAIN resolves to all of them."""
    with start_lab() as lab:
        site = Site(lab)
        site.load_images(lab.swarmctl)
        spec = api.SecretSpec(annotations={"name": "certificates-key"}, data=site.secret.encode())
        lab.client.secrets.create(spec)
        site.point_domain(DOMAIN)
        yield site
