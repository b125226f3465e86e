"""Tests of which Docker containers count as writers from outside the cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.worker.drivers.docker import outside_writers
from swarm.worker.drivers.docker.outside_writers import is_outside, match_writers
from swarm.worker.runtime.driver import CLUSTER_LABEL, NODE_LABEL, Identity


@pytest.mark.parametrize(
    ("ours", "theirs", "is_writer"),
    [
        ("data", "data", True),
        ("data", "data:ro", False),
        ("data", "bound", False),
        ("missing", "data", False),
        ("data", "~/volume", True),
        ("data", "~/volume/part", True),
        ("data", "~/volume/file", False),
        ("data", "~", False),
        ("data", "/", False),
        ("~/volume", "data", True),
        ("~/folder", "~/folder/", True),
        ("~/folder", "~/link", True),
        ("~/folder", "bound", True),
        ("bound", "~/folder", True),
        ("/", "data", False),
        ("/var/log", "/var/log", False),
    ],
)
def test_writer_is_found_by_the_folder_that_it_mounts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ours: str, theirs: str, is_writer: bool
) -> None:
    monkeypatch.setattr(outside_writers, "read_host_mounts", dict)
    (tmp_path / "volume/part").mkdir(parents=True)
    (tmp_path / "volume/file").touch()
    (tmp_path / "link").symlink_to("folder")
    options = {"o": "bind", "device": f"{tmp_path}/folder"}
    volumes = [
        {"Name": "data", "Mountpoint": f"{tmp_path}/volume"},
        {"Name": "bound", "Mountpoint": f"{tmp_path}/bound", "Options": options},
    ]
    ours = ours.replace("~", str(tmp_path))
    source, _, mode = theirs.replace("~", str(tmp_path)).partition(":")
    mount = {"Source" if "/" in source else "Name": source, "RW": not mode}
    found = match_writers([ours], [{"Names": ["/old"], "Mounts": [mount]}], volumes)
    assert found == ({ours: "old"} if is_writer else {})


def test_tasks_of_docker_swarm_and_former_nodes_are_outside() -> None:
    identity = Identity("c1", "n1")
    other_node = {"Labels": {CLUSTER_LABEL: "c1", NODE_LABEL: "n2"}}
    assert is_outside({"Labels": None}, identity)
    assert is_outside({"Labels": {NODE_LABEL: "n1"}}, identity)
    assert is_outside(other_node, identity)
    assert not is_outside(other_node, Identity("c1", "n1", shares_engine=True))
    assert not is_outside(other_node, Identity("c1", "n2"))
