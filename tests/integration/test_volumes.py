"""Tests that `swarmctl volume` keeps the volumes that containers or services still use."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from database_image import DATABASE, write_database_image
from local_clusters import Local, Locals, until

on_oci = pytest.mark.skipif(
    os.geteuid() != 0 or shutil.which("runc") is None, reason="the oci runtime needs root and runc"
)


@pytest.fixture
def locals_() -> Iterator[Locals]:
    made = Locals()
    yield made
    made.close()


def create(local: Local, name: str, *words: str) -> None:
    """Create a service that writes to its volume and exits immediately on SIGTERM."""
    command = ("sh", "-c", "trap exit TERM; echo kept > /v/file; sleep 1000 & wait")
    local.do("service", "create", "--name", name, *words, "swarm/demo", *command)


def volumes(local: Local, *words: str) -> set[tuple[str, str]]:
    return {(row["Name"], row["Node"]) for row in local.rows("volume", "ls", *words)}


@on_oci
def test_volumes_of_all_nodes(locals_: Locals) -> None:
    local = locals_.up(1, 1, "oci")
    both = {("data", "manager-1"), ("data", "worker-1")}
    create(local, "web", "--mode", "global", "--mount", "src=data,dst=/v,volume-label=of=web")
    rows = ("--constraint", "node.role==worker", "--mount", "src=rows-{{.Task.Slot}},dst=/v")
    create(local, "db", *rows)
    assert volumes(local) == {*both, ("rows-1", "worker-1")}
    assert volumes(local, "--filter", "label=of=web") == both
    assert volumes(local, "--filter", "dangling=true") == set()
    place = local.do("volume", "inspect", "-f", "{{.Mountpoint}}", "rows-1").strip()
    assert Path(place, "file").read_text() == "kept\n"

    (task,) = local.running("db")
    refused = local.run("volume", "rm", "rows-1")
    assert refused.returncode == 1
    assert refused.stderr == (
        f"Error response from daemon: remove rows-1: volume is in use - [{task}]\n"
    )

    # A service that is scaled to zero still protects its volumes.
    local.do("service", "scale", "db=0")
    until(lambda: local.rows("service", "ps", "db") == [] or not local.running("db"))
    assert "service db]" in local.run("volume", "rm", "rows-1").stderr
    assert local.do("volume", "prune", "-af") == "Total reclaimed space: 0B\n"
    assert Path(place, "file").exists()

    local.do("service", "rm", "db")
    until(lambda: volumes(local, "--filter", "dangling=true") == {("rows-1", "worker-1")})
    assert local.do("volume", "prune", "-f") == "Total reclaimed space: 0B\n"
    pruned = local.do("volume", "prune", "-af").splitlines()
    assert pruned[:3] == ["Deleted Volumes:", "rows-1 on worker-1", ""]
    assert not Path(place).exists()
    assert volumes(local) == both

    local.do("service", "rm", "web")
    until(lambda: volumes(local, "--filter", "dangling=true") == both)
    assert local.do("volume", "rm", "--node", "worker-1", "data") == "data\n"
    assert volumes(local) == {("data", "manager-1")}
    assert local.do("volume", "rm", "data") == "data\n"
    assert volumes(local) == set()


SHOP = """\
name: shop
services:
  db:
    image: swarm/demo
    entrypoint: sh -c "echo kept > /v/file; sleep 1000"
    stop_grace_period: 1s
    volumes: ["rows:/v", "theirs:/theirs"]
volumes:
  rows:
  theirs: {external: true}
"""


@on_oci
def test_compose_down_removes_volumes_on_request(locals_: Locals, tmp_path: Path) -> None:
    local = locals_.up(1, 0, "oci")
    file = tmp_path / "compose.yaml"
    file.write_text(SHOP)
    rows, theirs = ("shop_rows", "manager-1"), ("theirs", "manager-1")
    for flags, left in (((), {rows, theirs}), (("-v",), {theirs})):
        local.do("compose", "-f", str(file), "up", "-d")
        assert volumes(local) == {rows, theirs}
        said = local.do("compose", "-f", str(file), "down", *flags).splitlines()
        assert ("Removing volume shop_rows" in said) == (rows not in left)
        assert volumes(local) == left


@pytest.mark.long
def test_unrelated_engine_volumes_are_not_touched(
    locals_: Locals, dockerd: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_HOST", f"unix://{dockerd}")

    def docker(*words: str) -> str:
        command = ["docker", "volume", *words]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    docker("create", "theirs")
    local = locals_.up(1, 0, "docker")
    create(local, "web", "--mount", "src=data,dst=/v")
    create(local, "other", "--mount", "src=theirs,dst=/v")
    assert volumes(local) == {("data", "manager-1")}
    assert "volume is in use - [" in local.run("volume", "rm", "data").stderr
    assert "no such volume: theirs" in local.run("volume", "rm", "theirs").stderr
    local.do("service", "rm", "web", "other")
    until(lambda: volumes(local, "--filter", "dangling=true"))
    assert "data on manager-1" in local.do("volume", "prune", "-af")
    assert docker("ls", "-q") == "theirs\n"
    docker("rm", "theirs")


def keeps_its_rows(local: Local, tmp_path: Path) -> None:
    """Check that a database with only an image VOLUME keeps its data when it is replaced."""
    archive = tmp_path / "database.tar"
    write_database_image(archive)
    local.do("image", "load", "-i", str(archive))
    local.do("service", "create", "--name", "db", "--restart-delay", "0s", DATABASE)
    (name,) = {name for name, _ in volumes(local)}
    assert local.rows_of("db") == 1

    (before,) = local.running("db")
    local.do("kill", before)
    until(lambda: set(local.running("db")) - {before}, saying="another task after the crash")
    assert local.rows_of("db") == 2

    local.do("service", "update", "--force", "db")
    assert local.rows_of("db") == 3
    local.do("service", "update", "--env-add", "A=1", "db")
    assert local.rows_of("db") == 4

    local.do("service", "scale", "db=0")
    until(lambda: not local.running("db"))
    assert local.do("volume", "prune", "-af") == "Total reclaimed space: 0B\n"
    assert "is in use" in local.run("volume", "rm", name).stderr
    local.do("service", "scale", "db=1")
    assert local.rows_of("db") == 5

    labels = json.loads(local.do("volume", "inspect", name))[0]["Labels"]
    assert labels["com.docker.volume.anonymous"] == ""


def loses_its_volume_when_it_is_removed(local: Local) -> None:
    local.do("service", "rm", "db")
    until(lambda: volumes(local) == set(), saying="the volume is gone with its service")


@on_oci
@pytest.mark.long
def test_a_database_without_a_volume_option_keeps_its_rows(locals_: Locals, tmp_path: Path) -> None:
    local = locals_.up(1, 0, "oci")
    keeps_its_rows(local, tmp_path)
    local.do("local", "kill", "--all")  # Simulate a power failure.
    local.do("local", "start", "--all")
    until(lambda: local.rows_of("db") == 6, saying="another task after the power cut")
    loses_its_volume_when_it_is_removed(local)


@pytest.mark.long
def test_a_database_keeps_its_rows_on_an_engine(
    locals_: Locals, dockerd: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_HOST", f"unix://{dockerd}")
    local = locals_.up(1, 0, "docker")
    local.do("swarm", "update", "--dispatcher-heartbeat=30s")  # A slow restart must keep the task.
    keeps_its_rows(local, tmp_path)
    local.do("local", "kill", "--daemon-only", "--all")
    local.do("local", "start", "--all")
    assert local.rows_of("db") == 5
    loses_its_volume_when_it_is_removed(local)
