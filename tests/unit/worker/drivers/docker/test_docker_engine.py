"""Tests for the docker runtime with many tasks and with dropped connections."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from pathlib import Path

import pytest
from aiohttp import web

from swarm.worker.drivers.docker import runtime as driver
from swarm.worker.drivers.docker.runtime import DockerRuntime
from swarm.worker.runtime.driver import Identity, RuntimeFailed
from tests.support.agent.runtimes import make_run
from tests.support.waiting import WAIT_S


class Engine:
    """A minimal fake of the Docker Engine API, which disconnects during a start if `breaks`."""

    def __init__(self) -> None:
        self.states: dict[str, str] = {}
        self.starts = 0
        self.breaks = False
        self.dropped_inspections = 0
        self.fails_inspections = False
        self.failing_kills = 0
        self.made = asyncio.Event()
        self.volumes: list[dict[str, object]] = []
        self.waiting = 0
        self.all_wait = asyncio.Event()
        self.offer = {"ApiVersion": "1.41"}
        self.listed_versions: list[str] = []
        self.app = web.Application()
        self.app.add_routes(
            [
                web.get("/version", self._version),
                web.get("/{v}/info", self._info),
                web.get("/{v}/containers/json", self._list),
                web.post("/{v}/containers/create", self._create),
                web.get("/{v}/containers/{id}/json", self._show),
                web.post("/{v}/containers/{id}/start", self._start),
                web.post("/{v}/containers/{id}/kill", self._kill),
                web.post("/{v}/containers/{id}/wait", self._wait),
                web.get("/{v}/images/{name:.+}/json", self._image),
                web.get("/{v}/images/json", self._list_images),
                web.post("/{v}/images/load", self._load),
                web.get("/{v}/volumes", self._list_volumes),
            ]
        )

    async def _version(self, _: web.Request) -> web.Response:
        return web.json_response(self.offer)

    async def _info(self, _: web.Request) -> web.Response:
        return web.json_response({"DockerRootDir": "/var/lib/docker"})

    async def _list(self, request: web.Request) -> web.Response:
        self.listed_versions.append(request.match_info["v"])
        return web.json_response([])

    async def _create(self, request: web.Request) -> web.Response:
        self.states[request.query["name"]] = "created"
        self.made.set()
        return web.json_response({"Id": request.query["name"]}, status=201)

    async def _show(self, request: web.Request) -> web.Response:
        status = self.states[request.match_info["id"]]
        if self.fails_inspections:
            return web.json_response({"message": "too busy"}, status=500)
        if self.dropped_inspections:
            self.dropped_inspections -= 1
            assert request.transport is not None
            request.transport.abort()
        return web.json_response(
            {
                "Id": request.match_info["id"],
                "HostConfig": {"LogConfig": {"Type": "json-file"}},
                "State": {"Status": status, "Pid": 7, "StartedAt": "2026-01-01T00:00:00Z"},
                "Config": {},
                "NetworkSettings": {},
            }
        )

    async def _start(self, request: web.Request) -> web.Response:
        self.starts += 1
        self.states[request.match_info["id"]] = "running"
        if self.breaks:
            self.breaks = False
            assert request.transport is not None
            request.transport.abort()
        return web.Response(status=204)

    async def _kill(self, request: web.Request) -> web.Response:
        if self.failing_kills:
            self.failing_kills -= 1
            return web.json_response({"message": "too busy"}, status=500)
        self.states[request.match_info["id"]] = "exited"
        return web.Response(status=204)

    async def _image(self, _: web.Request) -> web.Response:
        return web.json_response({"Id": "sha256:1", "Config": {}})

    async def _list_volumes(self, _: web.Request) -> web.Response:
        return web.json_response({"Volumes": self.volumes})

    async def _list_images(self, _: web.Request) -> web.Response:
        return web.json_response([])

    async def _load(self, request: web.Request) -> web.Response:
        await request.read()
        return web.json_response({"error": "write /layer.tar: no space left on device"})

    async def _wait(self, _: web.Request) -> web.Response:
        self.waiting += 1
        if self.waiting == len(self.states):
            self.all_wait.set()
        await asyncio.Event().wait()
        raise AssertionError("nobody sets it")


@pytest.fixture
async def engine(tmp_path: Path) -> AsyncGenerator[Engine]:
    engine = Engine()
    runner = web.AppRunner(engine.app, shutdown_timeout=0.1)
    await runner.setup()
    await web.UnixSite(runner, str(tmp_path / "engine")).start()
    yield engine
    await runner.cleanup()


@pytest.fixture
async def runtime(engine: Engine, tmp_path: Path) -> AsyncGenerator[DockerRuntime]:
    runtime = DockerRuntime(Identity("cluster", "node"), str(tmp_path / "engine"), tmp_path)
    yield runtime
    await runtime.close()


@pytest.mark.parametrize(
    ("oldest", "newest", "chosen", "remedy"),
    [
        ("1.12", "1.41", "v1.41", ""),
        ("1.24", "1.47", "v1.45", ""),
        ("1.44", "1.55", "v1.51", ""),
        ("1.12", "1.40", "v1.40", "the engine"),
        ("1.52", "1.100", "v1.52", "swarm"),
    ],
)
async def test_highest_tested_api_version_is_used(
    engine: Engine, runtime: DockerRuntime, oldest: str, newest: str, chosen: str, remedy: str
) -> None:
    engine.offer = {"MinAPIVersion": oldest, "ApiVersion": newest}
    await runtime.list()
    assert engine.listed_versions == [chosen]
    assert runtime.warn_of_version().partition("upgrade ")[2].partition(" or ")[0] == remedy


async def test_upgraded_engine_gets_a_version_that_it_offers(
    engine: Engine, runtime: DockerRuntime
) -> None:
    await runtime.list()
    engine.offer = {"MinAPIVersion": "1.44", "ApiVersion": "1.55"}
    await runtime.ping()
    await runtime.list()
    assert engine.listed_versions == ["v1.41", "v1.51"]


async def test_waiting_on_tasks_does_not_block_other_calls(
    engine: Engine, runtime: DockerRuntime
) -> None:
    names = [f"t{number}" for number in range(150)]
    for name in names:
        await runtime.prepare(make_run(name, name, "image"))
        await runtime.start(name)
    waits = [asyncio.create_task(runtime.wait(name)) for name in names]
    async with asyncio.timeout(WAIT_S):
        await engine.all_wait.wait()
        assert await runtime.list() == []
    for wait in waits:
        wait.cancel()
    await asyncio.gather(*waits, return_exceptions=True)


async def test_start_succeeds_if_engine_disconnects_after_it(
    engine: Engine, runtime: DockerRuntime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(driver, "RECONNECT_S", 0.01)
    await runtime.prepare(make_run("t1", "t1", "image"))
    engine.breaks = True
    assert (await runtime.start("t1")).pid == 7
    assert engine.starts == 1


async def test_cancelled_prepare_still_tracks_container(
    engine: Engine, runtime: DockerRuntime
) -> None:
    """The task is cancelled while Docker is still creating its container."""
    preparing = asyncio.create_task(runtime.prepare(make_run("t1", "t1", "image")))
    await engine.made.wait()
    preparing.cancel()
    await asyncio.wait({preparing})
    assert (await runtime.start("t1")).container_id == "t1"


async def test_start_succeeds_if_docker_restarts_right_after_it(
    engine: Engine, runtime: DockerRuntime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(driver, "RECONNECT_S", 0)
    await runtime.prepare(make_run("t1", "t1", "image"))
    engine.dropped_inspections = 3  # aiohttp itself repeats a request once.
    assert (await runtime.start("t1")).pid == 7
    assert engine.starts == 1


async def test_failed_start_leaves_no_container_running(
    engine: Engine, runtime: DockerRuntime
) -> None:
    await runtime.prepare(make_run("t1", "t1", "image"))
    engine.fails_inspections, engine.failing_kills = True, 1
    with pytest.raises(RuntimeFailed, match="too busy"):
        await runtime.start("t1")
    assert (engine.starts, engine.states) == (1, {"t1": "exited"})


async def test_engine_failure_is_not_blamed_on_the_image(
    runtime: DockerRuntime, tmp_path: Path
) -> None:
    archive = tmp_path / "image.tar"
    archive.write_bytes(b"an image")
    with pytest.raises(RuntimeFailed, match=r"cannot load .* no space"):
        await runtime.images.load(archive)
    gone = DockerRuntime(Identity("cluster", "node"), str(tmp_path / "nowhere"), tmp_path)
    with pytest.raises(RuntimeFailed, match="cannot list images"):
        await gone.images.load(archive)
    await gone.close()


def a_volume(
    name: str, cluster: str = "", driver: str = "local", **options: str
) -> dict[str, object]:
    labels = {"swarm.cluster.id": cluster} if cluster else None
    shown = {"Name": name, "Driver": driver, "Labels": labels, "Options": options or None}
    return shown | {"Mountpoint": f"/nowhere/volumes/{name}/_data"}


async def test_volumes_of_others_are_outside_unless_empty(
    engine: Engine, runtime: DockerRuntime, tmp_path: Path
) -> None:
    (empty := tmp_path / "empty").mkdir()
    engine.volumes = [
        a_volume("by-hand"),
        a_volume("theirs", "another"),
        a_volume("plugin", driver="rexray") | {"Mountpoint": str(empty)},
        a_volume("server", type="nfs", device=":/data") | {"Mountpoint": str(empty)},
        a_volume("ours", "cluster"),
        a_volume("0" * 64),
        a_volume("empty") | {"Mountpoint": str(empty)},
        a_volume("generation") | {"Labels": {"swarm.binding": "a former node"}},
    ]
    assert await runtime.volumes.list_outside() == ["by-hand", "theirs", "plugin", "server"]
