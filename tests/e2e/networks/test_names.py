"""Real applications find their own stack, their peers and their resolvers by name."""

from __future__ import annotations

import json

import pytest

from tests.support.debian_images import write_etcd_image
from tests.support.needs import needs
from tests.support.networks.callers import LookupFailedError
from tests.support.networks.lab import IMAGE, OUTSIDE_NAME, STATE, Lab
from tests.support.networks.settings import runs_on
from tests.support.waiting import until

pytestmark = runs_on("oci")

# A member is healthy only while it is part of a quorum, so it must find its peers before that.
ETCD_STACK = """\
services:
  etcd:
    image: etcd:3
    hostname: "etcd-{{.Task.Slot}}"
    environment:
      ETCD_NAME: "etcd-{{.Task.Slot}}"
      ETCD_DATA_DIR: /data/etcd
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://etcd-{{.Task.Slot}}:2380"
      ETCD_ADVERTISE_CLIENT_URLS: "http://etcd-{{.Task.Slot}}:2379"
      ETCD_INITIAL_CLUSTER: "etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,\\
        etcd-3=http://etcd-3:2380"
    volumes: [data:/data]
    healthcheck: {test: [CMD, etcdctl, endpoint, health], interval: 1s, start_period: 2m}
    deploy: {replicas: 3, update_config: {monitor: 1s}}
volumes:
  data: {name: "etcd-{{.Task.Slot}}"}
"""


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


@needs("etcd", "etcdctl")
def test_etcd_members_meet_and_keep_data_through_an_update(lab: Lab) -> None:
    archive = lab.outside.path(f"{STATE}/image.tar")
    write_etcd_image(archive, "etcd:3")
    lab.swarmctl(f"image load <{archive}")
    deploy(lab, "kv", ETCD_STACK)
    lab.swarmctl("exec kv_etcd.1 etcdctl put answer 42")
    old_ids = {task.id for task in lab.wait_for_tasks("kv_etcd", 3)}

    lab.swarmctl("service update --quiet --force kv_etcd")

    assert old_ids.isdisjoint(task.id for task in lab.wait_for_tasks("kv_etcd", 3))
    for slot in (1, 2, 3):
        get = f"etcdctl --endpoints etcd-{slot}:2379 get answer"
        assert lab.swarmctl(f"exec kv_etcd.1 {get}").split() == ["answer", "42"]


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
