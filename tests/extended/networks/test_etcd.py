"""The members of a real etcd find each other by their hostnames."""

from __future__ import annotations

from tests.support.images.debian import write_etcd_image
from tests.support.needs import needs
from tests.support.networks.lab import STATE, Lab, deploy
from tests.support.networks.settings import runs_on

pytestmark = runs_on("oci", "docker")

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
    deploy: {replicas: 3, restart_policy: {condition: any}, update_config: {monitor: 1s}}
volumes:
  data: {name: "etcd-{{.Task.Slot}}"}
"""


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
