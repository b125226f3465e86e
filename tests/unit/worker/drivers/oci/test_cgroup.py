"""Tests for the handling of containers' cgroup directories."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.worker.drivers.oci import cgroup


@pytest.mark.parametrize("version", [1, 2])
def test_leftovers_of_a_killed_oci_runtime_are_removed(
    version: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cgroup, "CGROUPS", tmp_path)
    roots = [tmp_path] if version == 2 else [tmp_path / "memory", tmp_path / "pids"]
    for root in roots:
        (root / "swarm-a-t1").mkdir(parents=True)
        (root / "swarm-a-t2").mkdir()
    cgroup.remove_group("/swarm-a-t1")
    cgroup.remove_group("/swarm-a-t1")
    assert [[path.name for path in root.iterdir()] for root in roots] == [["swarm-a-t2"]] * len(
        roots
    )
