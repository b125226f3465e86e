"""Traefik keeps the routes of labels while swarmd restarts in the middle of its refresh."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.https.images import write_traefik_image
from tests.support.https.site import DOMAIN, start_site
from tests.support.networks.lab import IMAGE, SLOW_HEARTBEAT, SWARMD
from tests.support.networks.traffic import send_traffic, wait_for_more, wait_until_served
from tests.support.waiting import WAIT_S, until

pytestmark = pytest.mark.timeout(600)


def test_restarts_of_swarmd_drop_no_route(tmp_path: Path) -> None:
    with start_site(managers=1, workers=0) as site:
        lab, targets, [node] = site.lab, site.list_targets(), site.lab.nodes
        lab.swarmctl(f"swarm update --dispatcher-heartbeat {SLOW_HEARTBEAT}")
        # This Traefik always refreshes, and spends most of that time asking for tasks.
        write_traefik_image(tmp_path / "image.tar", "s/refreshSeconds: 5s/refreshSeconds: 1ms/")
        lab.swarmctl(f"image load <{tmp_path}/image.tar")
        for number in range(15):
            lab.swarmctl(f"service create --detach --name idle{number} --replicas 0 {IMAGE}")
        site.deploy_traefik()
        path = site.application_file("shop", DOMAIN, 1, has_labels=True)
        path.write_text(path.read_text().replace("lbswarm=true", "lbswarm=false"))
        lab.swarmctl(f"stack deploy --detach -c {path} shop")
        wait_until_served(targets, lab.wait_for_tasks("shop_web", 1))

        with send_traffic(targets, 10, WAIT_S) as outcomes:
            for signal in 3 * ("TERM", "KILL"):
                node.signal_processes(SWARMD, signal)
                until(lambda: not node.find_processes(SWARMD), WAIT_S, "swarmd has ended")
                wait_for_more(outcomes, 20)
                node.start_swarmd(lab.runtime)
                lab.wait_for_nodes()
                wait_for_more(outcomes, 40)
        assert [outcome for outcome in outcomes if outcome.error] == []
