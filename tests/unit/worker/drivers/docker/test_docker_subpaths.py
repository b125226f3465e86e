"""Tests that a current Docker mounts subpaths itself. The gate's real Docker may be older."""

import stat
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from swarm import api
from swarm.worker.drivers.docker.container_config import container_config
from swarm.worker.drivers.docker.subpaths import Subpaths
from swarm.worker.runtime.driver import Identity
from tests.support.agent.runtimes import make_run


@pytest.mark.parametrize("mode", [stat.S_IFDIR, stat.S_IFREG])
async def test_current_engine_gets_the_subpath(mode: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(f"{Subpaths.__module__}.is_podman", AsyncMock(return_value=False))
    mount = api.Mount(type=api.MOUNT_TYPE_VOLUME, source="data", target="/v", volume_subpath="a")
    run, identity = make_run("t", "t", "image", mounts=[mount]), Identity("c", "n")
    engine: Any = SimpleNamespace(api_version="v1.45")
    contents = SimpleNamespace(stat_path=AsyncMock(return_value=api.PathStat(mode=mode)))
    helper: Any = SimpleNamespace(open_volumes=lambda *_: nullcontext((contents, ["/whole"])))
    mount.volume_no_copy = mode == stat.S_IFREG
    assert await Subpaths(lambda: engine, identity, helper).provide(run, "image") == [mount]
    (sent,) = container_config(run, identity, (), "image")["HostConfig"]["Mounts"]
    assert sent["VolumeOptions"]["Subpath"] == "a"
