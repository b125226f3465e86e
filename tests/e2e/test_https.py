"""Run the how-to on one fresh machine. extended/https runs it from a laptop, on three."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.support.https.images import load_images
from tests.support.https.site import replace_internet
from tests.support.needs import needs
from tests.support.networks.lab import Lab, use_machines
from tests.support.pages import HTTPS_PAGE, blocks_of, installed_machines, run_blocks

pytestmark = [pytest.mark.timeout(600), needs("caddy", "dockerd", "pebble", "traefik")]


def test_page_leads_to_https() -> None:
    init, enable, deploy, visit, *_ = blocks_of(HTTPS_PAGE)
    machines = installed_machines(["n1", "outside"])
    with use_machines(machines) as (n1, outside):
        root = replace_internet(outside, [n1], visitor=n1)
        run_blocks([replace(init, machine="n1", text="deploy/install.sh --init")], machines)
        lab = Lab("oci", [n1], outside, [n1.path("/run/swarm/swarmd.sock")])
        with lab.client:
            load_images(lambda archive: lab.swarmctl(f"image load <{archive}"), root)
        run_blocks([replace(enable, text=f"{enable.text.strip()} --yes"), deploy, visit], machines)
