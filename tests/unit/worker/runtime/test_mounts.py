"""Tests for a container's mounts and the naming of anonymous volumes."""

from __future__ import annotations

from typing import Any

import pytest

from swarm import api
from swarm.model.limits import VOLUME_TARGET_MAX
from swarm.worker.runtime.driver import PathsDeclared, RuntimeRefused, RunVolume, TaskFile, TaskRun
from swarm.worker.runtime.mounts import container_mounts, is_on_local_disk, list_written
from tests.support.agent.runtimes import make_run

POSTGRES: dict[str, Any] = {"Volumes": {"/var/lib/postgresql/data": {}}}


def a_run(*volumes: RunVolume, **fields: Any) -> TaskRun:
    return make_run("t1", "t1", "postgres", volumes=volumes, **fields)


def a_mount(target: str, source: str = "", **fields: Any) -> api.Mount:
    return api.Mount(type=api.MOUNT_TYPE_VOLUME, target=target, source=source, **fields)


def test_image_paths_without_a_volume_are_declared() -> None:
    run = a_run(RunVolume("db.a", "/a", "g1"), has_scratch_volumes=False)
    with pytest.raises(PathsDeclared) as declared:
        container_mounts(run, {"Volumes": {"/a": {}, "b/": {}}})
    assert declared.value.paths == ["/b"]


@pytest.mark.parametrize("mounts", [[], [a_mount("/data//")]])
def test_equivalent_target_paths_get_the_same_volume(mounts: list[api.Mount]) -> None:
    run = a_run(RunVolume("db.data", "/data", "g1"), mounts=mounts, has_scratch_volumes=False)
    (mount,) = container_mounts(run, {"Volumes": {"/data/": {}, "/data": {}, "data": {}}})
    assert mount.source == "db.data"


def test_volume_without_a_dataset_is_scratch_space() -> None:
    run = a_run(RunVolume("rows"), mounts=[a_mount("/a", "rows"), a_mount("/b", "shared")])
    assert [mount.source for mount in container_mounts(run, {})] == ["", "shared"]


@pytest.mark.parametrize(
    ("declared", "expected"),
    [("/a/b", ["/a/b"]), ("/a", ["/a", "/a/b"]), ("/a/b/c", ["/a/b"]), ("/a/bc", ["/a/bc"])],
)
def test_new_image_puts_no_empty_volume_over_the_data(declared: str, expected: list[str]) -> None:
    run = a_run(RunVolume("old", "/a/b", "g1"))
    mounts = container_mounts(run, {"Volumes": {declared: {}}})
    assert [mount.target for mount in mounts] == expected
    assert all((mount.source == "old") == (mount.target == "/a/b") for mount in mounts)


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
        a_run(mounts=(api.Mount(type=api.MOUNT_TYPE_VOLUME, target="/tmp/x"),)), POSTGRES
    )
    assert [mount.source for mount in mounts] == ["", ""]


@pytest.mark.parametrize("options", [{"volume_driver": "nfs"}, {"volume_options": {"type": "nfs"}}])
def test_an_anonymous_volume_with_options_is_left_to_its_driver(options: dict[str, Any]) -> None:
    mount = api.Mount(type=api.MOUNT_TYPE_VOLUME, target="/data", **options)
    assert container_mounts(a_run(mounts=(mount,)), {}) == (mount,)


def test_image_with_too_many_volumes_is_refused() -> None:
    image = {"Volumes": {f"/{number}": {} for number in range(1000)}}
    with pytest.raises(RuntimeRefused, match="VOLUME paths"):
        container_mounts(make_run("t1", "t1", "image"), image)


def test_image_with_a_long_volume_path_is_refused() -> None:
    longest = "/" + "x" * (VOLUME_TARGET_MAX - 1)
    assert container_mounts(a_run(), {"Volumes": {longest: {}}})
    with pytest.raises(RuntimeRefused, match="is too long"):
        container_mounts(a_run(), {"Volumes": {f"{longest}x": {}}})


def test_data_has_only_written_volumes_on_the_disk() -> None:
    names = ("rows", "read", "shared", "nfs")
    mounts = [a_mount(f"/{name}", name, read_only=name == "read") for name in names]
    own = [RunVolume(name, "", "g1") for name in names[:2]]
    run = a_run(*own, RunVolume("db.a", "/a", "g1"), RunVolume("db.b", "/b", "g1"), mounts=mounts)
    assert list_written(run, [*names, "db.a"], ["shared"]) == ["db.a", "rows", "shared"]


@pytest.mark.parametrize("kind", ["", "ext4", "nfs", "cifs", "tmpfs"])
def test_servers_and_memory_are_not_the_local_disk(kind: str) -> None:
    assert is_on_local_disk({"type": kind}) == (kind in ("", "ext4"))
