"""Tests for how `swarmctl local` connects a shell to a cluster and disconnects it."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest
from click.testing import CliRunner

from swarm.cli.local import local
from swarm.local import cluster as clusters
from swarm.local import record
from swarm.local.record import LocalCluster, LocalNode


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Return a folder with the record of a cluster whose only node isn't running."""
    state = tmp_path / "manager-1"
    node = LocalNode("manager-1", "manager", "127.9.8.1", 2377, state, state / "swarmd.sock", 1)
    record.save(LocalCluster(tmp_path, "demo", "127.9.8.0/24", (node,)))
    return tmp_path


@pytest.fixture
def removed(monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    """Record the folders that `local down` would remove."""
    folders: list[Path] = []
    monkeypatch.setattr(clusters, "down", folders.append)
    return folders


def read_exports(folder: Path) -> dict[str, str]:
    output = CliRunner().invoke(local, ["env", "--dir", str(folder)]).stdout
    return dict(word.split("=", 1) for word in shlex.split(output, comments=True) if "=" in word)


def test_down_after_env_needs_no_dir(folder: Path, removed: list[Path]) -> None:
    result = CliRunner().invoke(local, ["down"], env=read_exports(folder))
    assert removed == [folder]
    assert result.stderr.endswith("Run: unset SWARM_HOST DOCKER_HOST DOCKER_BUILDKIT\n")


def test_down_ignores_variables_for_other_daemons(folder: Path, removed: list[Path]) -> None:
    others = {"SWARM_HOST": "unix:///other.sock", "DOCKER_HOST": "unix:///run/docker.sock"}
    result = CliRunner().invoke(local, ["down", "--dir", str(folder)], env=others)
    assert removed == [folder]
    assert result.output == ""
