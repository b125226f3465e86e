"""Tasks that need host access run only on the nodes that allow it."""

import pytest

from swarm import api
from swarm.model.messages import copy_with


def allow(cluster, name, *kinds):
    node = copy_with(cluster.store.node(name))
    node.description.engine.allowed[:] = kinds
    cluster.propose(lambda draft: draft.replace(node))
    cluster.obey()


def test_tasks_follow_the_nodes_that_allow_their_access(cluster):
    spec = cluster.spec(2)
    spec.task.container.privileged = True
    spec.task.container.devices.add(source="/dev/fuse")
    allow(cluster, "a", "privileged")
    cluster.create_service("vpn", spec)
    assert cluster.pending("vpn") == (
        "no suitable node (host access not allowed on 3 nodes): "
        "start swarmd with `--allow privileged,devices` on a node"
    )

    allow(cluster, "b", "privileged", "devices")
    assert (cluster.spread("vpn"), cluster.pending("vpn")) == ({"b": 2}, "")
    cluster.create_service("second", spec)
    assert cluster.spread("second") == {"b": 2}

    allow(cluster, "b", "privileged")
    assert cluster.spread("vpn") == {"": 2}
    evicted = {task.evicted for task in cluster.tasks("vpn") if task.node_id}
    assert evicted == {"assigned node no longer allows devices"}


def test_host_ports_on_two_addresses_share_a_node(new_cluster):
    cluster = new_cluster()
    cluster.add_node("a")
    for name, host_ip in (("one", "10.0.0.1"), ("two", "10.0.0.2"), ("every", "")):
        spec = cluster.spec(1)
        spec.endpoint.ports.add(
            target_port=80, published_port=80, publish_mode=api.PUBLISH_MODE_HOST, host_ip=host_ip
        )
        cluster.create_service(name, spec)
    assert cluster.spread("one") == cluster.spread("two") == {"a": 1}
    assert "host-mode port already in use" in cluster.pending("every")


def test_spread_over_node_id_is_ignored(cluster):
    spec = cluster.spec(3)
    spec.task.placement.preferences.add(spread_descriptor="node.id")
    cluster.create_service("web", spec)
    assert cluster.spread("web") == {"a": 1, "b": 1, "c": 1}


def test_giving_a_port_an_address_replaces_the_task(cluster):
    spec = cluster.spec(1)
    spec.endpoint.ports.add(target_port=80, published_port=80, publish_mode=api.PUBLISH_MODE_HOST)
    cluster.create_service("db", spec)
    cluster.obey()
    (old,) = cluster.running("db")
    closed = copy_with(spec)
    closed.endpoint.ports[0].host_ip = "127.0.0.1"
    cluster.update_service("db", closed)
    cluster.obey()
    assert old.id not in [task.id for task in cluster.live("db")]


@pytest.mark.parametrize("replicas", [3, None])
def test_confined_task_never_runs_as_a_plain_process(cluster, replicas):
    cluster.change_node("a", lambda node: setattr(node.description.engine, "runtime", "process"))
    for name, node_ids in (("confined", "bc"), ("trusted", "abc")):
        spec = cluster.spec(replicas)
        spec.confined = name == "confined"
        cluster.create_service(name, spec)
        assert list(cluster.spread(name)) == list(node_ids)
