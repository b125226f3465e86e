"""Tests for the runtime that a node keeps."""

from __future__ import annotations

import asyncio
import errno
import os
from pathlib import Path

import pytest

from swarm.worker.drivers import select
from swarm.worker.drivers.select import describe_unseen_volumes, find_kept_runtime, remember_runtime
from swarm.worker.runtime.driver import Identity, RuntimeConfig, RuntimeFailed


def test_chosen_runtime_survives_start_on_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    chosen = tmp_path / "runtime" / "chosen"
    remember_runtime(chosen.parent, "oci")
    assert chosen.read_text() == "oci"

    def full(_: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    remember_runtime(chosen.parent, "oci")
    with pytest.raises(OSError, match="No space left"):
        remember_runtime(chosen.parent, "docker")
    assert chosen.read_text() == "oci"


@pytest.mark.parametrize(("name", "kept"), [("oci", "oci"), ("docker", "docker"), ("demo", "")])
def test_node_without_tasks_keeps_its_container_runtime(tmp_path: Path, name: str, kept: str):
    (tmp_path / "chosen").write_text(name)
    assert find_kept_runtime(tmp_path) == kept
    assert find_kept_runtime(tmp_path, has_tasks=True) == name


def test_volumes_keep_the_runtime_until_a_person_changes_it(tmp_path: Path):
    assert find_kept_runtime(tmp_path) == ""
    (tmp_path / "oci/volumes/data").mkdir(parents=True)
    assert find_kept_runtime(tmp_path) == "oci"
    remember_runtime(tmp_path, "docker")
    assert find_kept_runtime(tmp_path) == "docker"


def test_changed_runtime_says_where_the_volumes_are(tmp_path: Path):
    assert not describe_unseen_volumes(tmp_path, "docker", "oci")
    (tmp_path / "oci/volumes/data").mkdir(parents=True)
    assert not describe_unseen_volumes(tmp_path, "oci", "oci")
    assert f"{tmp_path}/oci/volumes" in describe_unseen_volumes(tmp_path, "docker", "oci")
    assert "docker volume ls" in describe_unseen_volumes(tmp_path, "oci", "docker")


async def test_slow_docker_leads_to_no_other_runtime(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(select.driver_class("docker"), "probe", lambda _: asyncio.Event().wait())
    monkeypatch.setattr(select, "HANG_TIMEOUT_S", 0)
    with pytest.raises(RuntimeFailed, match=r"^docker: no test task"):
        await select.choose_runtime("auto", RuntimeConfig(tmp_path, Identity("c", "n")))
