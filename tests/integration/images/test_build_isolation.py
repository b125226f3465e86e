"""Tests that a Dockerfile can't reach its node through the builder, with a real router."""

from __future__ import annotations

import asyncio
import secrets
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from swarm import api
from swarm.host.background import cancel_and_wait
from swarm.images import room
from swarm.model.cluster.scale import Scale
from swarm.worker.builds import private_engine
from swarm.worker.builds.private_engine import NO_NETWORK_WARNING, PROXY_WARNING
from swarm.worker.core import effects, events
from swarm.worker.core.journal import Journal
from swarm.worker.core.network import facts
from swarm.worker.core.network.state_machine import NetworkCore
from swarm.worker.network.builds import BuildNetworks
from swarm.worker.network.router import Router
from swarm.worker.runtime.driver import Identity, RuntimeRefused
from swarm.worker.runtime.rootfs import mount_file_system, unmount
from tests.support.agent.builder import Builder, open_builder
from tests.support.linux.leftovers import list_processes_with, network_files_of
from tests.support.needs import OCI, needs
from tests.support.waiting import WAIT_S, until

pytestmark = needs(*OCI, "dockerd")


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Builder]:
    async with open_builder(tmp_path) as builder:
        yield builder


class Network:
    """Performs the router effects of an agent's network core."""

    def __init__(self, identity: Identity, router: Router) -> None:
        self.router = router
        self.events = asyncio.Queue[events.Event]()
        self.builds = BuildNetworks(identity, router, self.events.put_nowait)
        self._core = NetworkCore(identity.node_id, Journal(), Scale())
        loaded = api.NodeDescription(data_path=router.data_path)
        self._core.load_rows(events.Loaded([], [], api.NODE_ROLE_WORKER, loaded, ""))
        self._core.apply_assignments(api.Assignments(routes={"complete": True}))

    async def run(self) -> None:
        while True:
            event = await self.events.get()
            assert isinstance(event, events.NetworkEvent)
            self._core.handle_event(event, 0)
            for effect in self._core.take_outputs(0):
                if isinstance(effect, effects.ReadRouter):
                    self.events.put_nowait(events.RouterRead(await self.router.read_facts()))
                elif isinstance(effect, effects.ChangeRouter):
                    await self.router.perform_steps(effect.steps)
                    self.events.put_nowait(events.RouterChanged())
                elif isinstance(effect, effects.ResumeBuild):
                    self.builds.resume_build(effect)
            self.events.task_done()


@pytest.fixture
async def network() -> AsyncIterator[Network]:
    identity = Identity(secrets.token_hex(8), "n1")
    network = Network(
        identity, await Router.open(identity, "127.0.0.1", "127.0.0.1", key=bytes(32))
    )
    running = asyncio.create_task(network.run())
    yield network
    running.cancel()
    await network.router.remove()
    assert network_files_of(identity) == []


async def serve_marker(host: str) -> tuple[asyncio.Server, str]:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(f"HTTP/1.0 200 OK\r\n\r\nreached {host}\n".encode())
        writer.close()

    server = await asyncio.start_server(answer, host, 0)
    return server, f"http://{host}:{server.sockets[0].getsockname()[1]}/marker"


async def test_build_has_the_network_of_a_task(network: Network, tmp_path: Path):
    machine, outside = await serve_marker(network.router.machine_address)
    loopback, inside = await serve_marker("127.0.0.1")
    steps = f"""
        ADD {outside} /added
        RUN cat /added /etc/resolv.conf; wget -qO- {outside}; wget -qO- {inside}; true
    """
    async with (
        machine,
        loopback,
        open_builder(tmp_path, None, network.builds.connect_build) as node,
    ):
        lines = await node.run_steps(steps)
        with pytest.raises(RuntimeRefused, match="connection refused"):
            await node.run_steps(f"ADD {inside} /added")
    reached = [line for line in lines if line.startswith("reached")]
    assert reached == [f"reached {network.router.machine_address}"] * 2
    assert [line for line in lines if "nameserver" in line] == [f"nameserver {facts.DNS_ADDRESS}"]
    await network.events.join()
    assert not [fact for fact in await network.router.read_facts() if isinstance(fact, facts.Port)]


CONFINED = r"""
RUN echo pid=$$; echo links=$(ls /sys/class/net); grep -E 'CapEff|Seccomp:' /proc/self/status; \
    echo oom=$(cat /proc/self/oom_score_adj); \
    mknod /disk b 7 0; head -c 1 /disk; rm /disk; unshare -U true; \
    echo x >/proc/sys/kernel/domainname; \
    cd /sys/fs/cgroup; echo pids=$(cat pids.max pids/pids.max); \
    echo memory=$(cat memory.max memory/memory.limit_in_bytes); echo proxy=$https_proxy
USER 1000
RUN grep CapEff /proc/self/status
"""


async def test_step_is_confined_like_a_task(node: Builder, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("https_proxy", "http://me:password@proxy.invalid")
    lines = await node.run_steps(CONFINED)
    assert {
        NO_NETWORK_WARNING.strip(),
        PROXY_WARNING.strip(),
        "pid=1",
        "links=lo",
        "CapEff:\t00000000a80425fb",
        "CapEff:\t0000000000000000",
        "Seccomp:\t2",
        "oom=1000",
        "head: /disk: Operation not permitted",
        "unshare: unshare(0x10000000): Operation not permitted",
        "/bin/sh: can't create /proc/sys/kernel/domainname: Read-only file system",
        "proxy=",
    } <= set(lines)
    limits = dict(line.split("=") for line in lines if line.startswith(("pids=", "memory=")))
    assert 0 < int(limits["pids"]) < 2**22
    assert 0 < int(limits["memory"]) < 2**50


async def test_dockerfile_cannot_name_the_nodes_files(node: Builder, tmp_path: Path):
    (node.context / "root").symlink_to("/")
    for mount in ("type=bind,source=root", f"type=cache,id=../../..{tmp_path}/made"):
        assert "usr" not in await node.run_steps(f"RUN --mount={mount},target=/out ls /out")
    assert not (tmp_path / "made").exists()
    with pytest.raises(RuntimeRefused, match="is no stage, context or image"):
        await node.run_steps(f"COPY --from=docker-archive:{tmp_path}/base.tar /bin /stolen")


async def test_dockerfile_cannot_bring_its_own_parser(node: Builder):
    for head, arguments in (("# syntax=a.invalid/b", {}), ("", {"BUILDKIT_SYNTAX": "a.invalid/b"})):
        with pytest.raises(RuntimeRefused, match="may not run in this node's sandbox"):
            await node.build(f"{head}\nFROM base:1", build_args=arguments)
    # BuildKit also accepts these forms. The builds would fail if it looked for the image.
    for head in ("# syntax=a.invalid/b with words", "#!/bin/sh\n# syntax=a.invalid/b"):
        await node.build(f"{head}\nFROM base:1")


async def test_step_cannot_replace_dev_null(node: Builder):
    """The link leads to a setting of the step's own namespace, so a failure harms no machine."""
    cache = "--mount=type=cache,id=d,target"
    steps = f"""
        RUN {cache}=/c ln -s /dev /x; ln -s /proc/sys/kernel/domainname /c/null
        RUN {cache}=/x [ -c /dev/null ] && echo safe
        RUN --mount=type=tmpfs,target=/dev/shm fallocate -l 80m /dev/shm/a
        RUN {cache}=/dev/shm/a true
    """
    with pytest.raises(RuntimeRefused):
        await node.run_steps(steps)
    assert "safe" in node.output.splitlines()
    assert "can't have a mount at /dev/shm/a" in node.output


async def test_cancelled_build_leaves_only_its_cache(
    node: Builder, monkeypatch: pytest.MonkeyPatch
):
    value, word = secrets.token_hex(8), secrets.token_hex(8)
    steps = f"ARG TOKEN PATH\nRUN echo cached\nRUN echo =$TOKEN; sleep 600; : {word}"
    arguments = {"TOKEN": value, "PATH": "/bin"}
    building = asyncio.create_task(node.run_steps(steps, build_args=arguments))
    await asyncio.to_thread(until, lambda: f"={value}" in node.output, WAIT_S, "the step runs")
    assert list_processes_with(word)
    assert not list_processes_with(value)
    await cancel_and_wait(building)
    await asyncio.to_thread(until, lambda: not list_processes_with(word), WAIT_S, "it has ended")

    (place,) = node.node_builder.folder.glob("engines/*/build-*")
    monkeypatch.setattr(private_engine, "IDLE_S", 0)
    await node.run_steps("RUN echo once")
    await asyncio.to_thread(until, lambda: not place.exists(), WAIT_S, "the idle engine is gone")
    assert not list_cgroups(place.name)
    assert "once" not in await node.run_steps("RUN echo once")


async def test_cache_is_not_trusted_after_a_power_cut(
    node: Builder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    await node.run_steps("RUN echo ran")
    await node.node_builder.close()
    (tmp_path / "boot_id").write_text("another boot")
    monkeypatch.setattr(private_engine, "_BOOT_ID", tmp_path / "boot_id")
    assert "ran" in await node.run_steps("RUN echo ran")


def list_cgroups(name: str) -> list[Path]:
    root = Path("/sys/fs/cgroup")
    return [*root.glob(f"swarm-{name}*"), *root.glob(f"*/swarm-{name}*")]


CRASHING_AGENT = """
import asyncio, os, pathlib, sys
from swarm.worker.builds.sandbox import open_sandbox
async def main():
    script = "touch /socket/up; sleep 600; : " + sys.argv[2]
    async with open_sandbox(pathlib.Path(sys.argv[1]), "runc", script, {}, "") as sandbox:
        while not (sandbox.sockets / "up").exists():
            await asyncio.sleep(0.01)
        os._exit(0)
asyncio.run(main())
"""


async def test_build_dies_with_its_agent(node: Builder):
    word, folder = secrets.token_hex(8), node.node_builder.folder / "engines" / "admins"
    command = [sys.executable, "-c", CRASHING_AGENT, folder, word]
    await asyncio.to_thread(subprocess.run, command, check=True)
    until(lambda: not list_processes_with(word), WAIT_S, "the sandbox has ended")
    (place,) = folder.glob("build-*")
    await node.node_builder.remove_leftovers()
    assert not place.exists()
    assert not list_cgroups(place.name)


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    (disk := tmp_path / "disk").mkdir()
    mount_file_system("tmpfs", disk, "tmpfs", 0, "size=100m")
    yield disk
    unmount(disk)


async def test_step_that_fills_the_disk_is_stopped(small_disk: Path):
    fill = "for n in $(seq 100); do head -c 1000000 /dev/zero >/c/$n; done; sleep 600"
    async with open_builder(small_disk) as node:
        await node.runtime.images.unpack(f"base@{node.id_by_base['base:1']}")
        used_before = shutil.disk_usage(small_disk).used
        with pytest.raises(room.NoRoom, match="no room for the build"):
            await node.run_steps(f"RUN --mount=type=cache,target=/c {fill}")
        assert shutil.disk_usage(small_disk).used - used_before < 1 << 20


async def test_step_gets_proxies_and_its_output_is_limited(
    node: Builder, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setenv("HTTPS_PROXY", "http://upper:1")
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    steps = r"RUN echo =$HTTPS_PROXY=$http_proxy=; head -c 2200000 /dev/zero | tr '\0' x; false"
    with pytest.raises(RuntimeRefused, match="exit code: 1"):
        await node.run_steps(steps)
    assert "=http://upper:1==\n" + "x" * 100_000 in node.output
    assert "output clipped" in node.output


async def test_engine_that_stops_listening_is_replaced(node: Builder):
    await node.build("FROM scratch\nCOPY . /")
    (listener,) = node.node_builder.folder.glob("engines/*/build-*/socket/docker.sock")
    listener.unlink()
    await node.build("FROM scratch\nCOPY . /")
