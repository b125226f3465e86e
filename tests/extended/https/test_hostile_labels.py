"""A site behind the real Traefik keeps all its requests while other stacks try to take them."""

import pytest

from swarm import api
from swarm.client import Client, SwarmError
from swarm.model.calls.acting import Visitor as User
from swarm.model.stacks.stacks import STACK_LABEL
from tests.support.https import attacks
from tests.support.https.attacks import site_labels
from tests.support.https.site import HttpsSite, start_site
from tests.support.https.visitor import Visitor
from tests.support.networks.lab import IMAGE, SLOW_HEARTBEAT
from tests.support.networks.traffic import Target, send_traffic, wait_for_more, wait_until_balanced
from tests.support.waiting import WAIT_S, until

pytestmark = pytest.mark.timeout(400)


def relabel(client: Client, service: str, labels: dict[str, str]) -> None:
    def replace(spec: api.ServiceSpec) -> None:
        spec.annotations.labels.clear()
        spec.annotations.labels.update(labels, victim="bank.example.com")

    client.services.edit(service, replace)


def serve(site: HttpsSite, stack: str) -> list[Target]:
    """Give the stack a tutorial's labels, and wait until all nodes serve its domain."""
    # Only a real stack keeps the unused Traefik names that begin with its own.
    relabel(site.lab.client, f"{stack}_web", site_labels(stack) | {STACK_LABEL: stack})
    targets = site.list_targets(Visitor(site.lab.outside.process, f"{stack}.example.com"))
    wait_until_balanced(targets, site.lab.wait_for_tasks(f"{stack}_web", 1))
    return targets


def test_site_keeps_all_requests_under_attack() -> None:
    with start_site(workers=0) as site:
        lab = site.lab
        for_proxy = "--network traefik-public"
        lab.swarmctl(f"swarm update --dispatcher-heartbeat {SLOW_HEARTBEAT}")
        site.deploy_traefik()
        for stack in ("bank", "blog"):
            lab.create_service(f"{stack}_web", for_proxy)
        lab.swarmctl(f"service create -d --name shop_web {for_proxy} {IMAGE} busybox httpd -f")
        lab.swarmctl(f"user create thief --role deployer --stack shop {for_proxy}")
        lab.wait_for_tasks("traefik_traefik", 3)
        targets = serve(site, "bank")
        # A Traefik that was healthy earlier reads the new labels within five seconds.
        with send_traffic(targets, 10) as outcomes:
            wait_for_more(outcomes, 50)
            until(lambda: not any(one.error for one in outcomes[-50:]), WAIT_S, "all routes work")

        with (
            send_traffic(targets, 10) as outcomes,
            lab.client.clone(acts_as=User(name="thief")) as thief,
        ):
            for labels in attacks.REFUSED:
                with pytest.raises(SwarmError, match="service shop_web"):
                    relabel(thief, "shop_web", labels)
            relabel(thief, "shop_web", attacks.build_allowed())
            curl = "curl -sk -o /dev/null -w '%{http_code} ' 'https://shop.example.com/[0-20]'"
            until(lambda: "503" in lab.outside.shell(curl), WAIT_S, "Traefik has the labels")

            same_tutorial = site_labels("bank", "Host(`blog.example.com`)")
            with pytest.raises(SwarmError, match="already has the Traefik router bank"):
                relabel(lab.client, "blog_web", same_tutorial)
            # This also shows that no label has stopped Traefik from reading new ones.
            serve(site, "blog")
            wait_for_more(outcomes, 50)
        [bank] = lab.wait_for_tasks("bank_web", 1)
        assert {(one.task_id, one.error) for one in outcomes} == {(bank.id, "")}
