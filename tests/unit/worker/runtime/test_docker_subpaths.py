"""Tests that a current Docker mounts subpaths itself. The runtime's own tests use an older one."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

from swarm import api
from swarm.worker.runtime.docker.container_config import container_config
from swarm.worker.runtime.docker.subpaths import Subpaths
from swarm.worker.runtime.port import Identity
from tests.support.task_runs import make_run


async def test_current_engine_gets_the_subpath() -> None:
    mount = api.Mount(type=api.MOUNT_TYPE_VOLUME, source="data", target="/v", volume_subpath="a")
    run, identity = make_run("t", "t", "image", mounts=[mount]), Identity("c", "n")
    engine: Any = SimpleNamespace(api_version="v1.45", version=AsyncMock(return_value={}))
    assert await Subpaths(lambda: engine, identity).provide(run, "image") == [mount]
    (sent,) = container_config(run, identity, (), "image")["HostConfig"]["Mounts"]
    assert sent["VolumeOptions"]["Subpath"] == "a"
