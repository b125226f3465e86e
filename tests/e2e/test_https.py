"""Run the commands of the how-to on three fresh machines. A fourth stands in for the internet."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import yaml

from tests.support.https.site import DOMAIN, STACK_FILE, Site
from tests.support.machines import Machines
from tests.support.needs import needs
from tests.support.networks.lab import Lab, Node, start_name_server
from tests.support.pages import HTTPS_PAGE, blocks_of, installed_machines, run_blocks

pytestmark = [pytest.mark.timeout(600), needs("caddy", "traefik")]

TRUSTED_ROOTS = "/etc/ssl/certs/ca-certificates.crt"


@pytest.fixture
def machines() -> Iterator[Machines]:
    with closing(installed_machines(["n1", "n2", "n3", "outside"])) as made:
        yield made


def replace_internet(site: Site) -> None:
    """Point the domain to the nodes, and make n1 and its stack file use the test's authority."""
    lab, n1 = site.lab, site.lab.nodes[0]
    start_name_server(lab.outside, lab.nodes)
    site.point_domain(DOMAIN)
    n1.path("/etc/hosts").write_text(lab.outside.path("/etc/hosts").read_text())
    site.authority.start()
    n1.path(TRUSTED_ROOTS).write_text(site.authority.root.read_text())

    stack = yaml.safe_load(STACK_FILE.read_text())
    additions = json.loads(Path(site.traefik_files()[-1]).read_text())
    for name, added in additions["services"].items():
        service = stack["services"][name]
        for key, value in added.items():
            service[key] = (
                service[key] | value if key == "environment" else service.get(key, []) + value
            )
    stack["configs"] = {"root.crt": {"file": TRUSTED_ROOTS}}
    n1.machine.run("tee", str(STACK_FILE), stdin=json.dumps(stack))


def test_page_leads_to_https_on_every_node(machines: Machines) -> None:
    *nodes, outside = map(Node.on_machine, machines.all.values())
    lab = Lab("oci", nodes, outside, [nodes[0].path("/run/swarm/swarmd.sock")])
    site, blocks = Site(lab), blocks_of(HTTPS_PAGE)
    [build] = [number for number, block in enumerate(blocks) if not block.is_run]
    with lab.client:
        replace_internet(site)
        run_blocks(blocks[:build], machines)
        site.load_images(lab.swarmctl)
        run_blocks(blocks[build:], machines)

    curl = "curl -fsS --retry 60 --retry-delay 1 --retry-all-errors"
    for node in nodes:
        nodes[0].shell(f"{curl} --connect-to ::{node.address}: https://{DOMAIN}/")
