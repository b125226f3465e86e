"""Tests that a Dockerfile can't reach its node through buildah, with a real router."""

from __future__ import annotations

import asyncio
import io
import secrets
import shutil
import subprocess
import sys
import tarfile
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Any

import pytest

from swarm import api
from swarm.images import room
from swarm.model.scale import Scale
from swarm.worker.core import effects, events
from swarm.worker.core.journal import Journal
from swarm.worker.core.network import facts
from swarm.worker.core.network.state_machine import NetworkCore
from swarm.worker.images.buildah import NO_NETWORK_WARNING, PROXY_WARNING, BuildahBuilder
from swarm.worker.images.sandbox import Sandbox
from swarm.worker.network.builds import BuildNetworks
from swarm.worker.network.router import Router
from swarm.worker.runtime.builtin_images.demo import write_demo_image
from swarm.worker.runtime.oci.root import mount_file_system, unmount
from swarm.worker.runtime.port import Identity, RuntimeRefused
from tests.support.leftovers import network_files_of
from tests.support.needs import OCI, needs
from tests.support.waiting import WAIT_S, until

pytestmark = needs(*OCI, "buildah")


class Node:
    """A builder with the base image `base`. It collects the output of its last build."""

    def __init__(self, folder: Path, builder: BuildahBuilder) -> None:
        self.folder, self.builder = folder, builder
        self.output = ""

    async def load_base(self) -> None:
        await write_demo_image(self.folder / "base.tar", "docker.io/library/base:1")
        await self.builder.load_base("docker.io/library/base:1", self.folder / "base.tar")

    def start_build(self, steps: str, **fields: Any) -> AsyncGenerator[str]:
        text = f"FROM base:1\n{steps}\n".encode()
        with tarfile.open(self.folder / "context.tar", "w") as tar:
            dockerfile, link = tarfile.TarInfo("Dockerfile"), tarfile.TarInfo("root")
            dockerfile.size = len(text)
            link.type, link.linkname = tarfile.SYMTYPE, "/"
            tar.addfile(dockerfile, io.BytesIO(text))
            tar.addfile(link)
        settings = api.BuildSettings(bases=["base:1=sha256:loaded"], **fields)
        return self.builder.build(settings, self.folder / "context.tar", self.folder / "result")

    async def build(self, steps: str, **fields: Any) -> list[str]:
        self.output = ""
        async for text in self.start_build(steps, **fields):
            self.output += text
        return self.output.splitlines()


@pytest.fixture
async def node(tmp_path: Path) -> Node:
    node = Node(tmp_path, BuildahBuilder(tmp_path / "builder"))
    await node.load_base()
    return node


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
    network = Network(identity, await Router.open(identity, "127.0.0.1", "127.0.0.1"))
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
    node = Node(tmp_path, BuildahBuilder(tmp_path / "b", "runc", network.builds.connect_build))
    await node.load_base()
    machine, outside = await serve_marker(network.router.machine_address)
    loopback, inside = await serve_marker("127.0.0.1")
    steps = f"""
        ADD {outside} /added
        RUN cat /added /etc/resolv.conf; wget -qO- {outside}; wget -qO- {inside}; true
        ADD {inside} /added
    """
    async with machine, loopback:
        with pytest.raises(RuntimeRefused, match="connection refused"):
            await node.build(steps)
    lines = node.output.splitlines()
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


async def test_step_is_confined_like_a_task(node: Node, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("https_proxy", "http://me:password@proxy.invalid")
    lines = await node.build(CONFINED)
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


async def test_dockerfile_cannot_name_the_nodes_files(node: Node, tmp_path: Path):
    for mount in ("type=bind,source=root", f"type=cache,id=../../..{tmp_path}/made"):
        # An old buildah follows these paths, so the step is refused. A new one stays inside.
        with suppress(RuntimeRefused):
            await node.build(f"RUN --mount={mount},target=/out ls /out")
        assert "usr" not in node.output.split()
        assert "COMMIT" in node.output or "at /out is outside the build." in node.output
    assert not (tmp_path / "made").exists()
    with pytest.raises(RuntimeRefused, match="no such file"):
        await node.build(f"COPY --from=docker-archive:{tmp_path}/base.tar /bin /stolen")


async def test_step_cannot_replace_dev_null(node: Node):
    """The link leads to a setting of the step's own namespace, so a failure harms no machine."""
    cache = "--mount=type=cache,id=d,target"
    steps = f"""
        RUN {cache}=/c ln -s /dev /x; ln -s /proc/sys/kernel/domainname /c/null
        RUN {cache}=/x [ -c /dev/null ] && echo safe
        RUN --mount=type=tmpfs,target=/dev/shm,tmpfs-size=100m fallocate -l 80m /dev/shm/a
        RUN {cache}=/dev/shm/a true
    """
    with pytest.raises(RuntimeRefused):
        await node.build(steps)
    assert "safe" in node.output.splitlines()
    assert "can't have a mount at /dev/shm/a" in node.output


def list_processes_with(word: str) -> list[Path]:
    found: list[Path] = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            found += [path] if word.encode() in path.read_bytes() else []
    return found


async def test_cancelled_build_leaves_nothing(node: Node):
    value, word = secrets.token_hex(8), secrets.token_hex(8)
    steps = f"ARG TOKEN PATH\nRUN echo =$TOKEN; sleep 600; : {word}"
    output = node.start_build(steps, build_args={"TOKEN": value, "PATH": "/bin"})
    async with aclosing(output), asyncio.timeout(WAIT_S):
        while f"={value}" not in await anext(output):
            pass
        assert list_processes_with(word)
        assert not list_processes_with(value)
        (job,) = node.builder.folder.glob("jobs/*")
    assert not list_processes_with(word)
    assert not [*node.builder.folder.glob("jobs/*"), *node.builder.folder.glob("builds/*")]
    assert not list_cgroups(job.name)
    assert not list(node.builder.folder.glob("storage/*/*-containers/*/userdata"))


def list_cgroups(name: str) -> list[Path]:
    root = Path("/sys/fs/cgroup")
    return [*root.glob(f"swarm-{name}*"), *root.glob(f"*/swarm-{name}*")]


CRASHING_AGENT = """
import asyncio, os, pathlib, sys
from swarm.worker.images.sandbox import Job, Sandbox
async def main():
    job = Job(["sh", "-c", "echo; sleep 600; : " + sys.argv[2]], {"PATH": os.defpath})
    async with Sandbox(pathlib.Path(sys.argv[1]), "runc").run_job(job) as process:
        await process.stdout.readline()
        os._exit(0)
asyncio.run(main())
"""


def test_build_dies_with_its_agent(tmp_path: Path):
    word = secrets.token_hex(8)
    subprocess.run([sys.executable, "-c", CRASHING_AGENT, tmp_path, word], check=True)
    until(lambda: not list_processes_with(word), WAIT_S, "the job has ended")
    (job,) = tmp_path.glob("jobs/*")
    asyncio.run(Sandbox(tmp_path, "runc").remove_leftovers())
    assert not job.exists()
    assert not list_cgroups(job.name)


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    (disk := tmp_path / "disk").mkdir()
    mount_file_system("tmpfs", disk, "tmpfs", 0, "size=100m")
    yield disk
    unmount(disk)


async def test_step_that_fills_the_disk_is_stopped(small_disk: Path, tmp_path: Path):
    node = Node(tmp_path, BuildahBuilder(small_disk))
    await node.load_base()
    fill = "for n in $(seq 100); do head -c 1000000 /dev/zero >/c/$n; done; sleep 600"
    with pytest.raises(room.NoRoom, match="no room for the build"):
        await node.build(f"RUN --mount=type=cache,target=/c {fill}")
    assert shutil.disk_usage(small_disk).used < 1 << 20


async def test_step_gets_proxies_and_can_print_long_lines(
    node: Node, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setenv("HTTPS_PROXY", "http://upper:1")
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    steps = r"RUN echo =$HTTPS_PROXY=$http_proxy=; head -c 2200000 /dev/zero | tr '\0' x; false"
    with pytest.raises(RuntimeRefused, match="exit status 1"):
        await node.build(steps)
    assert "=http://upper:1==\n" + "x" * 2_200_000 in node.output
