"""Tests for a container's mounts and the naming of anonymous volumes."""

from __future__ import annotations

from typing import Any

import pytest

from swarm import api
from swarm.worker.core.run import task_labels
from swarm.worker.runtime.driver import RuntimeRefused, TaskFile, TaskRun
from swarm.worker.runtime.mounts import container_mounts, volume_names
from swarm.worker.runtime.volumes import node_volume
from tests.support.agent.runtimes import make_run

POSTGRES: dict[str, Any] = {"Volumes": {"/var/lib/postgresql/data": {}}}


def a_run(task_id: str = "t1", service_id: str = "db", **fields: Any) -> TaskRun:
    labels = task_labels(
        api.Task(id=task_id, service_id=service_id, service_name="db", slot=1), "n1"
    )
    return make_run(
        task_id, f"db.1.{task_id}", "postgres", **{"slot": 1, "labels": labels, **fields}
    )


def only_name(run: TaskRun, image: dict[str, Any] = POSTGRES, node: str = "") -> str:
    (name,) = volume_names(container_mounts(run, image, node))
    return name


def test_all_tasks_of_a_slot_get_the_same_anonymous_volume() -> None:
    first, second = (only_name(a_run(task_id)) for task_id in ("t1", "t2"))
    assert first == second
    assert len(first) == 64
    assert set(first) <= set("0123456789abcdef")


def test_volumes_differ_by_slot_service_and_target() -> None:
    names = {
        only_name(a_run()),
        only_name(a_run(slot=2)),
        only_name(a_run(service_id="other")),
        only_name(a_run(), {"Volumes": {"/data": {}}}),
    }
    assert len(names) == 4


def test_equivalent_target_paths_get_the_same_volume() -> None:
    image = {"Volumes": {"/data/": {}, "/data": {}, "data": {}}}
    by_image = only_name(a_run(), image)
    assert by_image == only_name(
        a_run(mounts=(api.Mount(type=api.MOUNT_TYPE_VOLUME, target="/data//"),)), image
    )


@pytest.mark.parametrize(
    ("declared", "expected"),
    [("/a/b", ["/a/b"]), ("/a", ["/a", "/a/b"]), ("/a/b/c", ["/a/b"]), ("/a/bc", ["/a/bc"])],
)
def test_new_image_puts_no_empty_volume_over_the_data(declared: str, expected: list[str]) -> None:
    run = a_run(anonymous_volumes=(api.TaskVolume(name="old", service_id="gone", target="/a/b"),))
    mounts = container_mounts(run, {"Volumes": {declared: {}}})
    assert [mount.target for mount in mounts] == expected
    assert all((mount.source == "old") == (mount.target == "/a/b") for mount in mounts)


def test_global_service_volumes_differ_by_node() -> None:
    run = a_run(slot=0)
    assert only_name(run, node="/a") != only_name(run, node="/b")
    assert only_name(a_run(), node="/a") == only_name(a_run(), node="/b")


def test_mounted_path_gets_no_anonymous_volume() -> None:
    image = {"Volumes": {"/a": {}, "/b/": {}, "/c": {}, "/d": {}}}
    given = (
        api.Mount(type=api.MOUNT_TYPE_BIND, target="/a", source="/srv"),
        api.Mount(type=api.MOUNT_TYPE_VOLUME, target="/b", source="rows"),
        api.Mount(type=api.MOUNT_TYPE_TMPFS, target="/c/"),
    )
    run = a_run(mounts=given, files=(TaskFile("/d", b""),))
    assert container_mounts(run, image) == given


def test_anonymous_job_volumes_are_removed_with_the_task() -> None:
    mounts = container_mounts(
        a_run(slot=None, mounts=(api.Mount(type=api.MOUNT_TYPE_VOLUME, target="/tmp/x"),)), POSTGRES
    )
    assert [mount.source for mount in mounts] == ["", ""]


@pytest.mark.parametrize("options", [{"volume_driver": "nfs"}, {"volume_options": {"type": "nfs"}}])
def test_an_anonymous_volume_with_options_is_left_to_its_driver(options: dict[str, Any]) -> None:
    mount = api.Mount(type=api.MOUNT_TYPE_VOLUME, target="/data", **options)
    assert container_mounts(a_run(mounts=(mount,)), {}) == (mount,)


def test_volume_labels_name_the_owner() -> None:
    mount = api.Mount(type=api.MOUNT_TYPE_VOLUME, target="/data", volume_labels={"of": "mine"})
    (made,) = container_mounts(a_run(slot=3, mounts=(mount,)), {})
    assert made.volume_labels["of"] == "mine"
    assert node_volume("x", made.volume_labels) == api.NodeVolume(name="x", service_id="db", slot=3)
    assert node_volume("x", {"swarm.slot": "3"}) == api.NodeVolume(name="x")


def test_image_with_too_many_volumes_is_refused() -> None:
    image = {"Volumes": {f"/{number}": {} for number in range(1000)}}
    with pytest.raises(RuntimeRefused, match="VOLUME paths"):
        container_mounts(make_run("t1", "t1", "image"), image)


@pytest.mark.parametrize("node", ["", "n1"])
def test_global_service_inherits_a_volume_without_a_path(node: str) -> None:
    old = api.TaskVolume(name=only_name(a_run(slot=0), node=node), service_id="db")
    heir = a_run(service_id="heir", slot=0, anonymous_volumes=(old,))
    assert only_name(heir, node=node) == old.name
