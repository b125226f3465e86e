"""Tasks find the services of their own stack by name, and ask their own resolvers."""

from __future__ import annotations

import json

import pytest

from tests.support.networks.callers import LookupFailedError
from tests.support.networks.lab import IMAGE, OUTSIDE_NAME, STATE, Lab
from tests.support.networks.settings import runs_on
from tests.support.waiting import until

pytestmark = runs_on("oci")


def deploy(lab: Lab, stack: str, text: str) -> str:
    """Deploy a Compose file, wait for its services, and return what swarmctl has printed."""
    file = lab.outside.path(f"{STATE}/compose.yaml")
    file.write_text(text)
    return lab.swarmctl(f"stack deploy --quiet --detach=false -c {file} {stack} 2>&1")


def describe_server(**settings: object) -> dict[str, object]:
    """Return a Compose service of the test server that runs on the node n1."""
    return {
        "image": IMAGE,
        "volumes": ["/usr:/usr:ro"],
        "environment": {"TASK_ID": "{{.Task.ID}}"},
        "stop_grace_period": "0s",
        "deploy": {"placement": {"constraints": ["node.hostname == n1"]}},
        **settings,
    }


def test_stack_gets_its_own_service_on_a_shared_network(lab: Lab) -> None:
    """All tasks share a node, because Docker's own resolver knows the hostnames there."""
    lab.swarmctl("network create -d overlay proxy")
    shared = {"networks": {"proxy": {"external": True}}}
    shop = {"db": describe_server(networks=["proxy"], hostname="db")}
    wiki = {"app": describe_server(networks=["default", "proxy"]), "db": describe_server()}
    deploy(lab, "shop", json.dumps({"services": shop, **shared}))

    printed = deploy(lab, "wiki", json.dumps({"services": wiki, **shared}))

    assert "also belongs to service shop_db on network proxy" in printed
    (app,), (own,) = lab.wait_for_tasks("wiki_app", 1), lab.wait_for_tasks("wiki_db", 1)
    assert app.resolve("db") == [lab.find_virtual_address("wiki_db", "wiki_default")]
    assert app.resolve("db.proxy") == [lab.find_virtual_address("shop_db", "proxy")]
    hostname = lab.swarmctl("exec wiki_db.1 busybox hostname").strip()
    assert app.resolve(hostname) == [own.address_by_network["wiki_default"]]


def test_own_name_servers_are_asked_from_the_task(lab: Lab) -> None:
    """The task is on an internal network, so it reaches only the resolver on its own loopback."""
    lab.swarmctl("network create -d overlay --internal back")
    lab.create_service("web", f"--network back --dns {lab.outside.address} --dns 127.0.0.1")
    (task,) = lab.wait_for_tasks("web", 1)

    with task.serving_name("mail.example", "192.0.2.7"):
        assert until(lambda: task.try_resolving("mail.example")) == ["192.0.2.7"]
        with pytest.raises(LookupFailedError, match="NXDOMAIN"):
            task.resolve(OUTSIDE_NAME)
