"""Tasks stay with their data: a volume on a node's disk decides where its task runs."""

from collections.abc import Iterable

import pytest

from swarm import api

ANONYMOUS = "3f" * 32
ACTIVE, PAUSE = api.NODE_AVAILABILITY_ACTIVE, api.NODE_AVAILABILITY_PAUSE


def with_volume(cluster, source: str = "data", replicas: int | None = 1, **task) -> api.ServiceSpec:
    spec = cluster.spec(replicas, **task)
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source=source, target="/data")
    return spec


def report(cluster, node: str, volumes: Iterable[api.NodeVolume]) -> None:
    """Set the volumes that a node reports."""

    def change(row: api.Node) -> None:
        row.description.ClearField("volumes")
        row.description.volumes.extend(volumes)

    cluster.change_node(node, change)


def have(cluster, nodes: str, name: str = "data") -> None:
    for node in nodes:
        report(cluster, node, [api.NodeVolume(name=name)])


def abandon(cluster, node: str, name: str) -> None:
    cluster.change_node(node, lambda row: row.abandoned_volumes.append(name))
    cluster.obey()


def node_of(cluster, service: str) -> str:
    (task,) = cluster.running(service)
    return task.node_id


def start(cluster, name: str, spec: api.ServiceSpec) -> str:
    cluster.create_service(name, spec)
    cluster.obey()
    return node_of(cluster, name)


def crash(cluster, service: str) -> None:
    for task in cluster.running(service):
        cluster.report(task, api.TASK_STATE_FAILED)
    cluster.pass_time(6)


def others_on(cluster, node: str, count: int) -> None:
    """Make a node the last choice of the scheduler."""
    constraint = api.Placement(constraints=[f"node.hostname=={node}"])
    cluster.create_service(f"others-{node}", cluster.spec(count, placement=constraint))
    cluster.obey()


def lose(cluster, node: str) -> None:
    cluster.say_goodbye(node)
    cluster.pass_time(10)


def test_crashed_task_returns_to_its_volume(cluster) -> None:
    home = start(cluster, "db", with_volume(cluster))
    have(cluster, home)
    others_on(cluster, home, 5)
    crash(cluster, "db")
    assert node_of(cluster, "db") == home


def test_task_that_crashes_before_its_volume_is_reported_returns(cluster) -> None:
    home = start(cluster, "db", with_volume(cluster))
    others_on(cluster, home, 5)
    crash(cluster, "db")
    assert node_of(cluster, "db") == home


def test_recreated_service_finds_its_volume(cluster) -> None:
    home = start(cluster, "db", with_volume(cluster))
    have(cluster, home)
    cluster.remove_service("db")
    cluster.obey()
    others_on(cluster, home, 5)
    assert start(cluster, "db2", with_volume(cluster)) == home


def test_task_waits_for_the_node_with_its_volume(cluster) -> None:
    home = start(cluster, "db", with_volume(cluster))
    have(cluster, home)
    lose(cluster, home)
    assert cluster.running("db") == []
    assert f"volume data is on {home}, which is down." in cluster.pending("db")
    assert "swarmctl volume abandon data" in cluster.pending("db")
    cluster.revive(home)
    cluster.pass_time(5)
    assert node_of(cluster, "db") == home
    assert cluster.pending("db") == ""


def test_returning_node_stops_old_task_before_new_starts(cluster) -> None:
    home = start(cluster, "db", with_volume(cluster))
    have(cluster, home)
    (old,) = cluster.running("db")
    lose(cluster, home)
    cluster.revive(home)
    (new,) = cluster.live("db")
    assert new.node_id == ""
    assert "still stopping" in cluster.pending("db")
    assert "abandon" not in cluster.pending("db"), "it starts in a moment, with its data"
    cluster.report(old, api.TASK_STATE_SHUTDOWN)
    cluster.obey()
    assert node_of(cluster, "db") == home


def test_abandoned_volume_lets_its_task_start_elsewhere(cluster) -> None:
    home = start(cluster, "db", with_volume(cluster))
    have(cluster, home)
    lose(cluster, home)
    abandon(cluster, home, "data")
    assert node_of(cluster, "db") != home


def test_removed_node_frees_its_tasks(cluster) -> None:
    home = start(cluster, "db", with_volume(cluster))
    have(cluster, home)
    lose(cluster, home)
    cluster.remove_node(home)
    cluster.obey()
    assert node_of(cluster, "db") != home


def test_drained_node_keeps_its_data_and_says_so(cluster) -> None:
    home = start(cluster, "db", with_volume(cluster))
    have(cluster, home)
    cluster.set_availability(home, api.NODE_AVAILABILITY_DRAIN)
    cluster.obey()
    assert cluster.running("db") == []
    assert f"volume data is on {home}, which is drained." in cluster.pending("db")
    cluster.set_availability(home, api.NODE_AVAILABILITY_ACTIVE)
    cluster.obey()
    assert node_of(cluster, "db") == home


def test_replicas_created_together_are_spread(cluster) -> None:
    cluster.create_service("web", with_volume(cluster, replicas=3))
    cluster.obey()
    assert cluster.spread("web") == {"a": 1, "b": 1, "c": 1}
    have(cluster, "abc")
    before = {task.slot: task.node_id for task in cluster.running("web")}
    crash(cluster, "web")
    assert {task.slot: task.node_id for task in cluster.running("web")} == before


def test_waiting_replica_finds_its_volume_without_history(cluster) -> None:
    cluster.keep_tasks(1)
    home = start(cluster, "db", with_volume(cluster))
    have(cluster, "abc")
    cluster.change_node(home, lambda row: setattr(row.spec, "availability", PAUSE))
    crash(cluster, "db")
    cluster.pass_time(10)
    assert not cluster.running("db")
    cluster.change_node(home, lambda row: setattr(row.spec, "availability", ACTIVE))
    cluster.obey()
    assert node_of(cluster, "db") == home


def test_added_replica_joins_the_volume(cluster) -> None:
    home = start(cluster, "web", with_volume(cluster))
    have(cluster, home)
    cluster.scale("web", 3)
    cluster.obey()
    assert cluster.spread("web") == {home: 3}


def test_added_replica_gets_own_volume_if_one_per_node(cluster) -> None:
    one_each = api.Placement(max_replicas_per_node=1)
    home = start(cluster, "web", with_volume(cluster, placement=one_each))
    have(cluster, home)
    cluster.scale("web", 3)
    cluster.obey()
    assert cluster.spread("web") == {"a": 1, "b": 1, "c": 1}


def test_services_that_share_a_volume_share_a_node(cluster) -> None:
    cluster.create_service("web", with_volume(cluster))
    cluster.create_service("backup", with_volume(cluster))
    cluster.obey()
    assert node_of(cluster, "backup") == node_of(cluster, "web")


def test_volumes_on_different_nodes_are_named(cluster) -> None:
    have(cluster, "a", "one")
    have(cluster, "b", "two")
    spec = with_volume(cluster, "one")
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="two", target="/two")
    cluster.create_service("db", spec)
    cluster.obey()
    assert cluster.running("db") == []
    assert "volume one is on a, and volume two is on b" in cluster.pending("db")
    abandon(cluster, "b", "two")
    assert node_of(cluster, "db") == "a"


def test_global_service_has_a_volume_on_each_node(cluster) -> None:
    have(cluster, "a")
    cluster.create_service("agent", with_volume(cluster, replicas=None))
    cluster.obey()
    assert cluster.spread("agent") == {"a": 1, "b": 1, "c": 1}


@pytest.mark.parametrize(
    ("source", "name"),
    [
        ("data-{{.Task.Slot}}", "data-1"),
        ("{{.Service.Name}}-data", "db-data"),
        ("data-{{.Node.Hostname}}", "data-b"),
    ],
)
def test_placeholders_in_a_volume_name_are_filled_in(cluster, source: str, name: str) -> None:
    have(cluster, "b", name)
    others_on(cluster, "b", 5)
    assert start(cluster, "db", with_volume(cluster, source)) == "b"


@pytest.mark.parametrize("file_system", ["nfs", "nfs4", "fuse.sshfs", "lustre"])
def test_volume_on_a_file_server_binds_no_task(cluster, file_system: str) -> None:
    have(cluster, "b")
    others_on(cluster, "b", 5)
    spec = with_volume(cluster)
    spec.task.container.mounts[0].volume_options["type"] = file_system
    assert start(cluster, "db", spec) != "b"


def test_anonymous_volume_stays_with_its_slot(cluster) -> None:
    home = start(cluster, "db", cluster.spec(1))
    report(cluster, home, [api.NodeVolume(name=ANONYMOUS, service_id="db", slot=1)])
    others_on(cluster, home, 5)
    crash(cluster, "db")
    assert node_of(cluster, "db") == home
    cluster.scale("db", 0)
    cluster.obey()
    cluster.scale("db", 1)
    cluster.obey()
    assert node_of(cluster, "db") == home
    lose(cluster, home)
    assert f"volume {ANONYMOUS[:12]} is on {home}" in cluster.pending("db")


def test_waiting_task_follows_a_volume_reported_later(cluster) -> None:
    placement = api.Placement(constraints=["node.labels.disk==ssd"])
    cluster.create_service("db", cluster.spec(1, placement=placement))
    cluster.obey()
    report(cluster, "a", [api.NodeVolume(name=ANONYMOUS, service_id="db", slot=1)])
    cluster.change_node("b", lambda row: row.spec.annotations.labels.update(disk="ssd"))
    cluster.obey()
    assert not cluster.running("db")
    cluster.change_node("a", lambda row: row.spec.annotations.labels.update(disk="ssd"))
    cluster.obey()
    assert node_of(cluster, "db") == "a"


def test_update_keeps_a_task_with_its_volume(cluster) -> None:
    home = start(cluster, "db", with_volume(cluster))
    have(cluster, home)
    others_on(cluster, home, 5)
    cluster.update_service("db", with_volume(cluster, image="newer"))
    cluster.pass_time(10)
    assert node_of(cluster, "db") == home


def test_new_leader_knows_volume_locations(cluster) -> None:
    home = start(cluster, "db", with_volume(cluster))
    have(cluster, home)
    others_on(cluster, home, 5)
    cluster.fail_over()
    crash(cluster, "db")
    assert node_of(cluster, "db") == home
    assert cluster.running("db")[0].status.state == api.TASK_STATE_RUNNING
