"""Tests for the listing of the generations on a node's disk."""

import shutil

import pytest

from swarm import api
from swarm.worker.runtime.driver import Identity
from swarm.worker.runtime.volumes import Volumes
from swarm.worker.volumes.store import Store


@pytest.mark.parametrize("name", ["lost+found", "g1.bak"])
async def test_foreign_folder_is_no_generation(tmp_path, name):
    store = Store(tmp_path, Identity("cluster", "node"), Volumes())
    store.write_manifest(api.Dataset(generation={"id": "g1"}))
    shutil.copytree(tmp_path / "g1", tmp_path / name)
    assert list(store.list_generations()) == ["g1"]
