"""Contract tests for the docker and oci runtimes, using real containers."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import io
import itertools
import json
import os
import shutil
import socket
import tarfile
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from swarm import api
from swarm.host.priority import choose_oom_score
from swarm.model.containers.devices import parse_device, parse_gpus
from swarm.model.containers.security_options import parse_security_options
from swarm.model.services.sites import Page
from swarm.worker.core.effects import CheckPorts
from swarm.worker.core.tasks.run import NodeFacts, task_labels, task_run
from swarm.worker.drivers.docker.runtime import DockerRuntime
from swarm.worker.drivers.oci import devices
from swarm.worker.drivers.oci.cgroup import default_pids_limit
from swarm.worker.drivers.oci.runtime import OciRuntime
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from swarm.worker.runtime.builtin_images.demo import DEMO_REFERENCE, write_demo_image
from swarm.worker.runtime.driver import (
    Attachment,
    ContainerState,
    ExecOptions,
    HealthStatus,
    Identity,
    LogQuery,
    PathNotFound,
    PathsDeclared,
    Port,
    Runtime,
    RuntimeFailed,
    RuntimeRefused,
    RunVolume,
    TaskFile,
    TaskRun,
)
from swarm.worker.runtime.mounts import is_on_local_disk
from swarm.worker.task_connection import check_ports
from tests.support.agent.logs import ArchiveSite
from tests.support.agent.runtimes import fetch, first_line, make_run
from tests.support.agent.uploads import (
    INTERRUPTIONS,
    interrupt_upload,
    pack_file,
    pack_header,
    send,
)
from tests.support.images.database import DATABASE, write_database_image
from tests.support.needs import OCI, require
from tests.support.waiting import until

# This is longer than a test may run, so a stop returns only if the task exits by itself.
ENDLESS_GRACE_S = 3600

numbers = itertools.count()


def sh(task_id: str, script: str, **fields: object) -> TaskRun:
    labels = {"own": "yes"} | task_labels(
        api.Task(id=task_id, service_id="s1", service_name="web", slot=1), "n1"
    )
    return make_run(
        task_id,
        f"web.1.{task_id}",
        DEMO_REFERENCE,
        args=("sh", "-c", script),
        labels=labels,
        **fields,
    )


class Node:
    """Creates runtime drivers for one node, to simulate agent restarts or a second cluster."""

    def __init__(self, kind: str, socket: Path | None, directory: Path) -> None:
        self.kind = kind
        self._socket = socket
        self._directory = directory
        self._cluster = f"c{os.getpid()}-{next(numbers)}"

    def runtime(self, cluster: str = "") -> DockerRuntime | OciRuntime:
        identity = Identity(cluster or self._cluster, "n1")
        directory = self._directory / (cluster or "own")
        if self.kind == "docker":
            return DockerRuntime(identity, str(self._socket), directory)
        return OciRuntime(identity, directory)


@pytest.fixture(params=["docker", "oci"])
def node(request: pytest.FixtureRequest, tmp_path: Path) -> Node:
    if request.param == "docker":
        return Node("docker", request.getfixturevalue("dockerd"), tmp_path)
    require(*OCI)
    return Node("oci", None, tmp_path)


@pytest.fixture
async def runtime(node: Node):
    runtime = node.runtime()
    yield runtime
    for found in await runtime.list():
        await runtime.remove(found.task_id)
    await runtime.close()


async def output(runtime: Runtime, task_id: str, **how: object) -> list[tuple[str, bytes]]:
    return [(line.stream, line.data) async for line in runtime.logs(task_id, LogQuery(**how))]  # type: ignore[arg-type]


def laid_secrets(task_id: str) -> list[Path]:
    places = (Path("/run"), Path("/dev/shm"))
    return [path for place in places for path in place.glob(f"swarm-*/{task_id}")]


async def test_probe(runtime: Runtime):
    version = await runtime.probe()
    assert version
    assert await runtime.list() == []


async def test_probe_without_an_engine(tmp_path: Path):
    runtime = DockerRuntime(Identity("c", "n"), str(tmp_path / "nothing.sock"), tmp_path)
    with pytest.raises(RuntimeFailed) as failed:
        await runtime.probe()
    await runtime.close()
    assert "nothing.sock" in str(failed.value)
    assert "\n" not in str(failed.value)


@pytest.mark.parametrize(
    ("command", "words", "exit_code"),
    [
        ("nosuch", 'exec: "nosuch": executable file not found in $PATH', 127),
        ("/nosuch/program", 'exec: "/nosuch/program": stat /nosuch/program: no such file', 127),
        ("/etc", 'exec: "/etc": ', 126),
    ],
)
async def test_unrunnable_command_fails(runtime: Runtime, command: str, words: str, exit_code: int):
    await runtime.prepare(make_run("t1", "t1", DEMO_REFERENCE, command=(command,)))
    with pytest.raises(RuntimeFailed) as raised:
        await runtime.start("t1")
    assert words in str(raised.value)
    assert "\n" not in str(raised.value)
    assert "level=error" not in str(raised.value)
    assert raised.value.exit_code == exit_code


async def test_volumes_outlive_their_tasks_until_they_are_removed(node: Node, runtime: Runtime):
    mounts = (
        api.Mount(
            type=api.MOUNT_TYPE_VOLUME, target="/v", source="things", volume_labels={"of": "web"}
        ),
        api.Mount(type=api.MOUNT_TYPE_VOLUME, target="/w"),
    )
    await runtime.prepare(sh("t1", "echo kept > /v/file", mounts=mounts))
    (volume,) = await runtime.volumes.list()
    assert (volume.name, volume.driver, volume.in_use) == ("things", "local", True)
    assert dict(volume.labels) == {"of": "web"}
    assert abs(volume.created_at_ns - time.time_ns()) < 60e9
    await runtime.start("t1")
    await runtime.wait("t1")
    with pytest.raises(RuntimeRefused, match=r"^remove things: volume is in use - \[\w+\]$"):
        await runtime.volumes.remove("things")
    await runtime.remove("t1")
    (volume,) = await runtime.volumes.list()
    assert not volume.in_use
    assert await asyncio.to_thread(Path(volume.mountpoint, "file").read_text) == "kept\n"
    other = node.runtime("another")
    assert await other.volumes.list() == []
    if node.kind == "docker":
        # Another cluster's driver must not remove this volume.
        with pytest.raises(RuntimeRefused, match="docker volume rm things"):
            await other.volumes.remove("things")
        assert len(await runtime.volumes.list()) == 1
    await other.close()
    await runtime.volumes.remove("things")
    assert await runtime.volumes.list() == []
    await runtime.volumes.remove("things")


def volume_with(target: str = "/v", **options: str) -> tuple[api.Mount]:
    kind = api.MOUNT_TYPE_VOLUME
    return (api.Mount(type=kind, source="shared", target=target, volume_options=options),)


async def run_to_end(runtime: Runtime, run: TaskRun) -> list[bytes]:
    await runtime.prepare(run)
    await runtime.start(run.task_id)
    await runtime.wait(run.task_id)
    return [line.strip() for _, line in await output(runtime, run.task_id)]


async def test_volume_on_a_host_folder_is_filled_and_never_deleted(runtime: Runtime, tmp_path):
    folder = tmp_path / "on-host"
    folder.mkdir()
    mounts = volume_with("/etc", type="none", o="bind", device=str(folder))
    await run_to_end(runtime, sh("t1", "echo kept > /etc/file", mounts=mounts))
    await runtime.remove("t1")
    # The second task names no options, so it gets those of the first.
    assert await run_to_end(runtime, sh("t2", "cat /v/file", mounts=volume_with())) == [b"kept"]
    (volume,) = await runtime.volumes.list()
    assert volume.options == mounts[0].volume_options
    await runtime.remove("t2")
    await runtime.volumes.remove("shared")
    assert {"file", "passwd"} <= {path.name for path in folder.iterdir()}


async def test_tmpfs_volume_is_shared_until_its_last_task_is_gone(runtime: Runtime):
    mounts = volume_with(type="tmpfs", device="tmpfs", o="size=64k,noexec")
    await runtime.prepare(sh("t1", "echo hi > /v/file; echo written; sleep 1000", mounts=mounts))
    await runtime.start("t1")
    await first_line(runtime, "t1")
    script = "cat /v/file; grep ' /v ' /proc/mounts"
    content, mounted = await run_to_end(runtime, sh("t2", script, mounts=mounts))
    assert (content, b"size=64k" in mounted, b"noexec" in mounted) == (b"hi", True, True)
    assert not is_on_local_disk((await runtime.volumes.inspect("shared")).options)
    await runtime.remove("t2")
    assert await run_to_end(runtime, sh("t3", "ls /v", mounts=mounts)) == [b"file"]
    await runtime.remove("t3")
    await runtime.remove("t1")
    assert await run_to_end(runtime, sh("t4", "ls /v", mounts=mounts)) == []
    await runtime.remove("t4")
    await runtime.volumes.remove("shared")


async def test_unnamed_volume_stays_in_its_generation(
    node: Node, runtime: DockerRuntime | OciRuntime, tmp_path: Path
):
    await asyncio.to_thread(write_database_image, tmp_path / "image.tar")
    await runtime.images.load(tmp_path / "image.tar")

    async def ran(task_id: str, script: str, key: str | None) -> list[bytes]:
        run = sh(task_id, script, has_scratch_volumes=not key).with_image(DATABASE)
        if key:
            with pytest.raises(PathsDeclared, match="/data"):
                await runtime.prepare(run)
            volume = RunVolume("db.data", "/data", key, folder=str(tmp_path / key / "_data"))
            run = dataclasses.replace(run, volumes=(volume,))
        for _ in range(2):
            assert await runtime.prepare(run) == (["db.data"] if key else [])
        await runtime.start(task_id)
        await runtime.wait(task_id)
        said = [data for _, data in await output(runtime, task_id)]
        await runtime.remove(task_id)
        return said

    before = await engine_volumes(runtime)
    first = await ran("t1", "cat /data/*; rm /data/*; echo kept > /data/rows", "g1")
    assert first == [b"once\n"]
    assert await ran("t2", "cat /data/*", "g1") == [b"kept\n"]
    assert await ran("t3", "cat /data/*; echo kept > /data/rows", "g2") == [b"once\n"]
    assert await ran("job", "cat /data/*; echo kept > /data/rows", None) == [b"once\n"]
    assert await ran("job", "cat /data/*", None) == [b"once\n"]

    assert (tmp_path / "g1/_data/rows").read_text() == "kept\n"
    assert await engine_volumes(runtime) == before


async def engine_volumes(runtime: DockerRuntime | OciRuntime) -> list[str]:
    """Return the names of all Docker volumes, so that tests can detect leaked ones."""
    if not isinstance(runtime, DockerRuntime):
        return []
    return sorted(
        found["Name"] for found in (await runtime._docker.volumes.list())["Volumes"] or ()
    )


async def test_task_lifecycle(runtime: Runtime):
    await runtime.prepare(sh("t1", "echo out; echo err >&2; exit 3"))
    # Preparing a task again reuses the existing container.
    await runtime.prepare(sh("t1", "exit 9"))
    (created,) = await runtime.list()
    assert (created.name, created.state) == ("web.1.t1", ContainerState.CREATED)
    assert created.labels["com.docker.swarm.service.name"] == "web"
    assert created.labels["own"] == "yes"
    before = time.time_ns()
    started = await runtime.start("t1")
    assert abs(started.started_at_ns - before) < 30e9
    ended = await runtime.wait("t1")
    assert (ended.exit_code, ended.oom, ended.message) == (3, False, "")
    assert abs(ended.finished_at_ns - before) < 30e9
    assert sorted(await output(runtime, "t1")) == [("stderr", b"err\n"), ("stdout", b"out\n")]
    assert await output(runtime, "t1", streams=("stderr",)) == [("stderr", b"err\n")]
    assert (await runtime.start("t1")).pid == 0  # An exited task is not started again.
    (exited,) = await runtime.list()
    assert exited.exit == ended
    await runtime.remove("t1")
    await runtime.remove("t1")
    assert await runtime.list() == []


async def test_containers_of_other_owners_are_ignored(runtime: Runtime, node: Node):
    other = node.runtime("other")
    await other.prepare(sh("t1", "sleep 60"))
    try:
        assert await runtime.list() == []
        await runtime.remove("t1")
        await runtime.stop("t1")
        if node.kind == "docker":
            with pytest.raises(RuntimeFailed, match="already has the name"):
                await runtime.prepare(sh("t1", "sleep 60"))
        assert [found.task_id for found in await other.list()] == ["t1"]
    finally:
        await other.remove("t1")
        await other.close()


async def test_restarted_agent_adopts_its_containers(runtime: Runtime, node: Node):
    await runtime.prepare(sh("t1", "trap 'exit 5' TERM; echo up; while :; do sleep 0.1; done"))
    first = await runtime.start("t1")
    again = node.runtime()
    assert [found.state for found in await again.list()] == [ContainerState.RUNNING]
    assert await again.start("t1") == first
    assert await first_line(again, "t1") == b"up\n"
    waiting = asyncio.create_task(again.wait("t1"))
    await again.stop("t1", grace_s=ENDLESS_GRACE_S)
    assert (await waiting).exit_code == 5
    await again.close()


async def test_stop_with_a_signal_and_kill(runtime: Runtime):
    await runtime.prepare(sh("soft", "trap 'exit 7' INT; echo up; while :; do sleep 0.1; done"))
    await runtime.prepare(sh("hard", "trap '' INT; echo up; while :; do sleep 0.1; done"))
    for task_id in ("soft", "hard"):
        await runtime.start(task_id)
        assert await first_line(runtime, task_id) == b"up\n"
    await runtime.stop("soft", "SIGINT", ENDLESS_GRACE_S)
    assert (await runtime.wait("soft")).exit_code == 7
    await runtime.stop("hard", "SIGINT", 0.2)
    assert (await runtime.wait("hard")).exit_code == 137
    await runtime.kill("hard")
    await runtime.stop("unknown")


async def test_signals_reach_only_a_running_container(runtime: Runtime):
    script = "trap 'echo hup' HUP; trap 'exit 7' TERM; echo up; while :; do sleep 0.1; done"
    await runtime.prepare(sh("t1", script))
    with pytest.raises(RuntimeFailed):
        await runtime.signal("t1", "HUP")
    await runtime.start("t1")
    assert await first_line(runtime, "t1") == b"up\n"
    await runtime.signal("t1", "HUP")
    async with contextlib.aclosing(runtime.logs("t1", LogQuery(follow=True))) as lines:
        assert [(await anext(lines)).data for _ in range(2)] == [b"up\n", b"hup\n"]
    await runtime.signal("t1")
    assert (await runtime.wait("t1")).exit_code == 7
    with pytest.raises(RuntimeFailed):
        await runtime.signal("t1", "HUP")


async def test_demo_answers_concurrently_at_its_endpoint(runtime: Runtime):
    number = 81
    fields = {}
    if runtime.name == "oci":
        # Without a router, a task of this runtime can be reached only on the machine's network.
        with socket.create_server(("", 0)) as free:
            number = free.getsockname()[1]
        fields = {"predefined_network": "host"}
    env = (f"PORT={number}", "SWARM_SLOT=4")
    run = make_run("t1", "web.1.t1", "swarm/demo", env=env, ports=(Port(number),), **fields)
    await runtime.prepare(run)
    started = await runtime.start("t1")
    assert b"demo listens on port %d" % number in await first_line(runtime, "t1")
    host, port = started.endpoints[Port(number)]
    assert host == (started.address or "127.0.0.1")
    pages = await asyncio.gather(*(fetch(host, port) for _ in range(10)))
    assert all(b"slot: 4\n" in page for page in pages)
    await runtime.stop("t1", grace_s=ENDLESS_GRACE_S)
    assert (await runtime.wait("t1")).exit_code == 0


@pytest.mark.parametrize("tty", [False, True])
async def test_long_log_lines_are_whole_and_outlive_the_task(runtime: Runtime, tty: bool, tmp_path):
    script = "printf 'ü%.0s' $(seq 30000); echo; echo short; printf 'ä%.0s' $(seq 20000); echo"
    await runtime.prepare(sh("t1", script, tty=tty))
    site = ArchiveSite(tmp_path / "kept", runtime)
    site.add_task("t1")
    await runtime.start("t1")
    await runtime.wait("t1")
    lines = ["ü" * 30000, "short", "ä" * 20000]

    def decode(found: list[bytes]) -> list[str]:
        return [line.decode().rstrip("\r") for line in found]

    for tail in (-1, 1, 2, 3, 9):
        assert decode(await site.read_task("t1", tail)) == lines[-max(tail, 0) :]
    await site.remove_task("t1")
    await runtime.remove("t1")
    assert decode(await site.read_older(grep="Ü" * 900, ignore_case=True)) == lines[:1]
    await site.archive.close()


# Each line of this script prints the effect of one spec field as `name=value`.
LOOK_AROUND = r"""
echo "args=$0,$1"
echo "env=$A"
echo "hostname=$(hostname)"
echo "dir=$(pwd)"
echo "user=$(id -u):$(id -g)"
echo "groups=$(id -G)"
echo "tty=$(test -t 2 && echo yes)"
echo "init=$(test $$ -ne 1 && echo yes)"
echo "read_only=$(touch /x 2>&1 | grep -c 'Read-only')"
echo "bind=$(cat /in) $(touch /in 2>&1 | grep -c 'Read-only')"
echo "volume=$(grep -c ' /v ' /proc/mounts)"
echo "tmpfs=$(touch /t/x && df -k /t | tail -1 | awk '{print $2}') $(stat -c %a /t)"
echo "tmpfs_options=$(stat -c %u:%g /u) $(grep -E ' /(t|u) ' /proc/mounts | grep -c noexec)"
echo "secret=$(cat /run/secrets/key) $(stat -c %a:%u /run/secrets/key)"
echo "hosts=$(grep -c '10.1.2.3.*extra' /etc/hosts)"
echo "host-gateway=$(grep -cw "^$(ip route | awk '/^default/ {print $3}').*node" /etc/hosts)"
echo "dns=$(grep ^nameserver /etc/resolv.conf)"
echo "search=$(grep ^search /etc/resolv.conf)"
echo "options=$(grep -c 'timeout:3' /etc/resolv.conf)"
echo "capabilities=$(grep CapBnd /proc/self/status | awk '{print $2}')"
echo "nofile=$(ulimit -Sn):$(ulimit -Hn)"
echo "sysctl=$(cat /proc/sys/net/ipv4/ip_unprivileged_port_start)"
echo "oom=$(cat /proc/self/oom_score_adj)"
cd /sys/fs/cgroup
echo "memory=$(cat memory/memory.limit_in_bytes 2>/dev/null || cat memory.max)"
echo "swap=$(cat memory/memory.memsw.limit_in_bytes 2>/dev/null || cat memory.swap.max)"
echo "cpu=$(cat cpu/cpu.cfs_quota_us 2>/dev/null || cat cpu.max | awk '{print $1}')"
echo "pids=$(cat pids/pids.max 2>/dev/null || cat pids.max)"
"""
SWAP = 32 << 20
# cgroup v1 reports the sum of the memory and swap limits.
SWAP_SHOWN = SWAP + (64 << 20 if Path("/sys/fs/cgroup/memory").is_dir() else 0)
# Docker's default capabilities, plus SYS_TIME (bit 25), minus CHOWN (0) and KILL (5).
CAPABILITIES = f"{(0xA80425FB | 1 << 25) & ~(1 << 0) & ~(1 << 5):016x}"


def whole_spec(bound: Path) -> api.ServiceSpec:
    """Return a spec that sets every field that can be observed from inside a container."""
    spec = api.ServiceSpec()
    container = spec.task.container
    container.image = DEMO_REFERENCE
    container.command.extend(("sh", "-c", LOOK_AROUND))
    container.args.extend(("first", "second"))
    container.env.append("A={{.Service.Name}}.{{.Task.Slot}}")
    container.hostname = "{{.Node.Hostname}}-{{.Task.Slot}}"
    container.dir, container.user = "/tmp", "65534:65534"
    container.groups.append("1234")
    container.tty = container.init = container.read_only = True
    container.mounts.add(type=api.MOUNT_TYPE_BIND, source=str(bound), target="/in", read_only=True)
    container.mounts.add(
        type=api.MOUNT_TYPE_VOLUME, source="", target="/v", volume_labels={"of": "{{.Task.Name}}"}
    )
    container.mounts.add(
        type=api.MOUNT_TYPE_TMPFS, target="/t", tmpfs_size_bytes=1 << 20, tmpfs_mode=0o1777
    )
    options = ("exec", "uid=12", "gid=34")
    container.mounts.add(type=api.MOUNT_TYPE_TMPFS, target="/u", tmpfs_options=options)
    container.hosts.extend(("10.1.2.3 extra", "host-gateway node"))
    container.dns.nameservers.append("10.9.9.9")
    container.dns.search.append("example.com")
    container.dns.options.append("timeout:3")
    container.capability_add.append("CAP_SYS_TIME")
    container.capability_drop.extend(("CAP_CHOWN", "CAP_KILL"))
    container.ulimits.add(name="nofile", soft=100, hard=200)
    container.sysctls["net.ipv4.ip_unprivileged_port_start"] = "999"
    container.oom_score_adj = 21
    limits = spec.task.resources.limits
    limits.memory_bytes, limits.nano_cpus = 64 << 20, 500_000_000
    spec.task.resources.pids_limit = 50
    spec.task.resources.swap_bytes = SWAP
    return spec


async def test_every_field_of_a_container_spec_reaches_the_container(
    runtime: Runtime, tmp_path: Path
):
    (tmp_path / "bound").write_text("bound")
    task_id = f"t{os.getpid()}"  # `laid_secrets` also sees the secrets of other tests.
    task = api.Task(id=task_id, service_id="s1", service_name="web", slot=3, node_id="n1")
    run = task_run(task, whole_spec(tmp_path / "bound"), NodeFacts("n1", hostname="host"))
    secret = TaskFile("/run/secrets/key", b"hidden", mode=0o440, uid=65534, gid=65534)
    await runtime.prepare(dataclasses.replace(run, files=(secret,)))
    await runtime.start(task_id)
    assert (await runtime.wait(task_id)).exit_code == 0
    text = b"".join(data for _, data in await output(runtime, task_id)).decode()
    shown = dict(line.strip().split("=", 1) for line in text.splitlines())
    assert shown == {
        "args": "first,second",
        "env": "web.3",
        "hostname": "host-3",
        "dir": "/tmp",
        "user": "65534:65534",
        "groups": "65534 1234",
        "tty": "yes",
        "init": "yes",
        "read_only": "1",
        "bind": "bound 1",
        "volume": "1",
        "tmpfs": "1024 1777",
        "tmpfs_options": "12:34 1",
        "secret": "hidden 440:65534",
        "hosts": "1",
        "host-gateway": "1",
        "dns": "nameserver 10.9.9.9",
        "search": "search example.com",
        "options": "1",
        "capabilities": CAPABILITIES,
        "nofile": "100:200",
        "sysctl": "999",
        "oom": "921",
        "memory": str(64 << 20),
        "swap": str(SWAP_SHOWN),
        "cpu": "50000",
        "pids": "50",
    }
    await runtime.remove(task_id)
    assert laid_secrets(task_id) == []


NAMESPACES = [str(Path("/proc/self/ns", kind).readlink()) for kind in ("pid", "ipc")]


async def run_script(runtime: Runtime, script: str, **fields: object) -> list[str]:
    """Run a shell script to its end, and return the words that it printed."""
    task_id = f"t{next(numbers)}"
    await runtime.prepare(sh(task_id, script, **fields))
    await runtime.start(task_id)
    await runtime.wait(task_id)
    lines = await output(runtime, task_id)
    return b"".join(data for stream, data in lines if stream == "stdout").decode().split()


def part_of(volume: str, subpath: str = "", target: str = "/v", **fields: Any) -> list[api.Mount]:
    kind = api.MOUNT_TYPE_VOLUME
    return [api.Mount(type=kind, source=volume, target=target, volume_subpath=subpath, **fields)]


@pytest.mark.parametrize("has_options", [False, True])
async def test_subpath_shows_only_its_part_of_the_volume(
    runtime: Runtime, tmp_path: Path, has_options: bool
):
    name = f"parts{next(numbers)}"
    (tmp_path / "device").mkdir()
    options = {"type": "none", "o": "bind", "device": f"{tmp_path}/device"} if has_options else {}
    script = "cd /v; mkdir public empty; echo logo >public/logo; touch key; ln -s public now"
    await run_script(runtime, script, mounts=part_of(name, volume_options=options))
    mounts = [
        *part_of(name, "now", read_only=True),
        *part_of(name, "public/logo", "/etc/group"),
        *part_of(name, "public", "/w"),
    ]
    script = "ls /v; cat /etc/group; touch /v/no || echo read-only; touch /w/new; ls /v"
    shown = await run_script(runtime, script, mounts=mounts)
    assert shown == ["logo", "logo", "read-only", "logo", "new"]
    assert "passwd" in await run_script(runtime, "ls /etc", mounts=part_of(name, "empty", "/etc"))

    for found in await runtime.list():
        await runtime.remove(found.task_id)
    shown = await run_script(runtime, "ls /v/public", mounts=part_of(name))
    assert shown == ["logo", "new"]


async def test_subpath_cannot_leave_its_volume(runtime: Runtime):
    name = f"parts{next(numbers)}"
    script = "cd /v; mkdir a; touch a/mine; ln -s /etc out; ln -s .. up"
    await run_script(runtime, script, mounts=part_of(name))
    for subpath, why in (("out", "leads out"), ("up", "leads out"), ("b", "Create it first")):
        with pytest.raises(RuntimeRefused, match=why):
            await runtime.prepare(sh("refused", "true", mounts=part_of(name, subpath)))

    await runtime.prepare(sh("late", "ls /v", mounts=part_of(name, "a")))
    await run_script(runtime, "mv /v/a /v/b; ln -s /etc /v/a", mounts=part_of(name))
    if isinstance(runtime, DockerRuntime) and runtime._subpaths._engine_has_subpaths():
        # This engine looks the subpath up again.
        with pytest.raises((RuntimeRefused, RuntimeFailed), match="escapes the base directory"):
            await runtime.start("late")
    else:
        await runtime.start("late")
        assert await first_line(runtime, "late") == b"mine\n"


async def test_missing_subpath_is_created_only_in_its_volume(runtime: Runtime, tmp_path: Path):
    name, other = f"parts{next(numbers)}", f"parts{next(numbers)}"

    def created(subpath: str, target: str = "/v", **fields: Any) -> list[api.Mount]:
        return part_of(name, subpath, target, bind_create_source=True, **fields)

    script = f"cd /v; mkdir -m 700 old; echo hi >file; ln -s old now; ln -s {tmp_path} out"
    await run_script(runtime, f"{script}; ln -s /w side", mounts=created("."))
    mounts = [
        *created("now/a/b", read_only=True),
        *created("old", "/old"),
        *created("file", "/file", read_only=True),
    ]
    shown = await run_script(runtime, "stat -c %a:%u /old /old/a /v; cat /file", mounts=mounts)
    assert shown == ["700:0", "755:0", "755:0", "hi"]

    for subpath in ("out/new", "side/new", "file/new"):
        mounts = [*created(subpath), *part_of(other, target="/w")]
        with pytest.raises((RuntimeRefused, RuntimeFailed)):
            await run_script(runtime, "true", mounts=mounts)
    assert not (tmp_path / "new").exists()
    assert await run_script(runtime, "ls /v", mounts=part_of(other)) == []


async def test_volume_is_in_use_while_a_task_has_its_subpath(runtime: Runtime):
    name = f"parts{next(numbers)}"
    await run_script(runtime, "mkdir /v/a; touch /v/a/mine /v/key", mounts=part_of(name))
    await runtime.remove((await runtime.list())[0].task_id)
    run = sh("part", "find /dev /v -name key -o -name mine", mounts=part_of(name, "a"))
    assert [*await runtime.prepare(run)] == [*await runtime.prepare(run)] == [name]
    with pytest.raises(RuntimeRefused, match="in use"):
        await runtime.volumes.remove(name)

    contents = await runtime.contents("part")
    archive = b"".join([part.data async for part in contents.read_files("/v", stat_only=False)])
    with tarfile.open(fileobj=io.BytesIO(archive)) as copied:
        assert copied.getnames() == ["v", "v/mine"]
    await runtime.start("part")
    await runtime.wait("part")
    assert [data for _, data in await output(runtime, "part")] == [b"/v/mine\n"]
    await runtime.remove("part")
    await runtime.volumes.remove(name)


async def test_empty_volume_gets_the_files_of_a_later_image(runtime: Runtime):
    name = f"assets{next(numbers)}"
    await run_script(runtime, "chown 7:7 /v; chmod 700 /v", mounts=part_of(name))
    script = "stat -c %u:%a /etc; test -s /etc/passwd && echo filled"
    mounts = part_of(name, target="/etc", volume_no_copy=True)
    await runtime.prepare(sh("nocopy", "true", mounts=mounts))
    assert await run_script(runtime, "ls /v; stat -c %u /v", mounts=part_of(name)) == ["7"]

    runs = [sh(f"fill{n}", script, mounts=part_of(name, target="/etc")) for n in range(3)]
    await asyncio.gather(*map(runtime.prepare, runs))
    await runtime.start("fill0")
    await runtime.wait("fill0")
    assert [data for _, data in await output(runtime, "fill0")] == [b"0:755\n", b"filled\n"]


async def test_cpuset_limits_the_cpus(runtime: Runtime):
    script = "grep Cpus_allowed_list /proc/self/status"
    cpu = str(min(os.sched_getaffinity(0)))
    resources = api.ResourceRequirements(cpuset=cpu)
    assert (await run_script(runtime, script, resources=resources))[1] == cpu


# Docker 20.10 can't start a privileged container on a machine that lacks one of the capabilities.
@pytest.mark.parametrize("node", ["oci"], indirect=True)
async def test_only_a_privileged_container_controls_the_kernel(runtime: Runtime):
    script = """
        mount -t tmpfs none /tmp && echo mounts
        true </dev/loop-control && echo devices
        grep -q ' /sys sysfs rw' /proc/mounts && echo sys
        grep -q '^Seccomp:.0' /proc/self/status && echo unconfined
    """
    assert await run_script(runtime, script) == []
    granted = await run_script(runtime, script, privileged=True)
    assert granted == ["mounts", "devices", "sys", "unconfined"]


async def test_devices_namespaces_and_security_options_apply(runtime: Runtime, tmp_path: Path):
    script = """
        true </dev/mine && echo reads
        (true >/dev/mine) || echo read-only
        readlink /proc/self/ns/pid; readlink /proc/self/ns/ipc
        grep NoNewPrivs /proc/self/status
        mkdir /tmp/denied || echo filtered
        echo hello >/data/file
        sleep 1000 & echo $!
        sleep 1 # Docker 28 can miss that process and hang, if the container ends while it starts.
    """
    rule = {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}
    profile = json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]})
    folder = tmp_path / "not" / "yet"
    *shown, leftover = await run_script(
        runtime,
        script,
        devices=[parse_device("/dev/loop-control:/dev/mine:r")],
        host_pid=True,
        host_ipc=True,
        privileges=parse_security_options(["no-new-privileges", f"seccomp={profile}"]),
        mounts=[api.Mount(source=str(folder), target="/data", bind_create_source=True)],
    )
    assert shown == ["reads", "read-only", *NAMESPACES, "NoNewPrivs:", "1", "filtered"]
    assert (folder / "file").read_text() == "hello\n"
    until(
        lambda: not Path("/proc", leftover, "exe").exists(),
        saying="the container's last process ends",
    )


@pytest.mark.parametrize("node", ["oci"], indirect=True)
async def test_cdi_device_brings_its_files_and_hooks(
    runtime: Runtime, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    (tmp_path / "library").write_text("library")
    edits = {
        "env": ["GPU=yes"],
        "deviceNodes": [{"path": "/dev/gpu0", "hostPath": "/dev/loop-control"}],
        "mounts": [
            {"hostPath": f"{tmp_path}/library", "containerPath": "/so", "options": ["bind"]}
        ],
        "hooks": [
            {
                "hookName": "createContainer",
                "path": "/bin/touch",
                "args": ["touch", f"{tmp_path}/hooked"],
            }
        ],
    }
    described = {"kind": "nvidia.com/gpu", "devices": [{"name": "all", "containerEdits": edits}]}
    (tmp_path / "gpu.json").write_text(json.dumps(described))
    monkeypatch.setattr(devices, "CDI_FOLDERS", (tmp_path,))
    script = "true </dev/gpu0 && echo $GPU && cat /so"
    shown = await run_script(runtime, script, device_requests=[parse_gpus("all")])
    assert shown == ["yes", "library"]
    assert (tmp_path / "hooked").exists()


async def test_missing_command_fails(runtime: Runtime):
    await runtime.prepare(make_run("t1", "web.1.t1", DEMO_REFERENCE, command=("/nope",)))
    with pytest.raises(RuntimeFailed, match="/nope") as failed:
        await runtime.start("t1")
    assert "\n" not in str(failed.value)
    ended = await runtime.wait("t1")
    assert ended.exit_code is None
    assert "/nope" in ended.message
    assert (await runtime.list())[0].state is ContainerState.EXITED


async def test_out_of_memory_kill_is_reported(runtime: Runtime):
    run = sh(
        "t1",
        "x=$(tail /dev/zero)",
        resources=api.ResourceRequirements(limits=api.Resources(memory_bytes=16 << 20)),
    )
    await runtime.prepare(run)
    await runtime.start("t1")
    ended = await runtime.wait("t1")
    assert ended.oom


async def test_refusals_name_the_field(runtime: Runtime):
    with pytest.raises(RuntimeRefused) as refused:
        await runtime.prepare(
            sh(
                "t1",
                "true",
                mounts=(
                    api.Mount(type=api.MOUNT_TYPE_BIND, target="/x", source="/no/such/source"),
                ),
            )
        )
    assert refused.value.field == "mounts"
    with pytest.raises(RuntimeRefused) as refused:
        await runtime.prepare(make_run("t2", "t2", "Not A Name"))
    assert refused.value.field == "image"


async def test_unreachable_registry_is_not_a_missing_image(runtime: Runtime, node: Node):
    if node.kind == "oci":
        with pytest.raises(RuntimeRefused, match="Get it with `swarmctl pull`"):
            await runtime.prepare(make_run("t1", "t1", "127.0.0.1:9/nothing:1"))
        return
    with pytest.raises(RuntimeFailed, match="can't be reached"):
        await runtime.prepare(make_run("t1", "t1", "127.0.0.1:9/nothing:1"))


async def test_exec_passes_dockers_detach_keys_on(runtime: Runtime):
    await runtime.prepare(sh("t1", "sleep 600"))
    await runtime.start("t1")
    options = ExecOptions(("sh", "-c", "read line; exit 5"), tty=True, open_stdin=True)
    process = await runtime.exec("t1", options)
    await process.write(b"\x10\x11\n")
    async for _ in process.output():
        pass
    assert await process.wait() == 5
    await process.close()


async def test_health(runtime: Runtime):
    # Docker checks even if nobody watches. So the first check waits until STARTING has been seen.
    script = "until test -e /starting; do sleep 0.05; done; test -e /unhealthy"
    check = api.HealthCheck(test=("CMD-SHELL", script), interval_ns=10**8, retries=1)
    await runtime.prepare(sh("t1", "sleep 600", health_check=check))
    await runtime.start("t1")
    seen: list[HealthStatus] = []
    async for health in runtime.health("t1"):
        seen.append(health.status)
        if health.status is HealthStatus.HEALTHY:
            break
        process = await runtime.exec("t1", ExecOptions(("touch", f"/{health.status.value}")))
        assert [line async for line in process.output()] == []
        assert await process.wait() == 0
        await process.close()
    assert seen == [HealthStatus.STARTING, HealthStatus.UNHEALTHY, HealthStatus.HEALTHY]
    await runtime.prepare(sh("t2", "sleep 600"))
    await runtime.start("t2")
    assert [health.status async for health in runtime.health("t2")] == [HealthStatus.NONE]


async def test_extra_checks_end_the_start_early(runtime: Runtime):
    """Only the third check passes. The regular one then counts, in spite of the start period."""
    script = 'echo >>/checks; test "$(wc -l </checks)" = 3'
    check = api.HealthCheck(
        test=("CMD-SHELL", script), interval_ns=4 * 10**9, start_period_ns=3600 * 10**9, retries=1
    )
    await runtime.prepare(sh("t1", "sleep 600", health_check=check))
    await runtime.start("t1")
    async with contextlib.aclosing(runtime.health("t1", extra_checks=True)) as changes:  # type: ignore[type-var]
        seen = [(await anext(changes)).status for _ in range(3)]
    assert seen == [HealthStatus.STARTING, HealthStatus.HEALTHY, HealthStatus.UNHEALTHY]


async def test_port_check_tells_where_a_task_listens(runtime: Runtime):
    script = "httpd -p 127.0.0.1:8000; httpd -p 9000; echo; sleep 600"
    await runtime.prepare(sh("t1", script))
    started = await runtime.start("t1")
    await first_line(runtime, "t1")
    pages = {9000: Page("example.com", "/missing")}
    found = await check_ports(CheckPorts("t1", started.pid, ("127.0.0.2",), (8000, 9000), pages))
    assert (found.accepting, found.status_by_port) == ([9000], {9000: 404})
    assert ("127.0.0.1", 8000) in found.listening
    assert sorted(port for _, port in found.listening) == [8000, 9000]
    quiet = CheckPorts("t1", started.pid, ("127.0.0.2",), (7000, 8000, 9000), is_quiet=True)
    assert (await check_ports(quiet)).accepting == [9000]


async def test_restarted_driver_reports_the_same_stats(runtime: Runtime, node: Node):
    """A docker driver that hasn't seen the start asks Docker, so this compares us with Docker."""
    script = "dd if=/dev/zero bs=20000000 count=1 | { head -c 1 >/dev/null; echo; sleep 600; }"
    await runtime.prepare(sh("t1", script))
    await runtime.start("t1")
    await first_line(runtime, "t1")
    restarted = node.runtime()
    try:
        own = (await runtime.stats(["t1"]))["t1"]
        other = (await restarted.stats(["t1"]))["t1"]
        assert own.memory_bytes == pytest.approx(other.memory_bytes, rel=0.05)
        assert own.memory_bytes > 20_000_000
        assert own.memory_limit_bytes == 0  # Docker would report the machine's memory.
        assert own.traffic is not None
        assert other.traffic is not None
        await runtime.kill("t1")
        assert await runtime.stats(["t1", "unknown"]) == {}
        assert await restarted.stats(["t1", "unknown"]) == {}
    finally:
        await restarted.close()


async def test_exec_stats_and_logs_that_follow(runtime: Runtime):
    await runtime.prepare(sh("t1", "for i in 1 2 3; do echo $i; done; sleep 600"))
    await runtime.start("t1")
    process = await runtime.exec(
        "t1", ExecOptions(("sh", "-c", "echo $A; cat; exit 6"), env=("A=b",), open_stdin=True)
    )
    await process.write(b"typed")
    await process.close_stdin()
    assert b"".join([line.data async for line in process.output()]) == b"b\ntyped"
    assert await process.wait() == 6
    await process.close()
    assert (await runtime.stats(["t1"]))["t1"].memory_bytes > 0
    assert await output(runtime, "t1", tail=2) == [("stdout", b"2\n"), ("stdout", b"3\n")]
    following = asyncio.create_task(output(runtime, "t1", follow=True))
    await runtime.kill("t1")
    assert [data for _, data in await following] == [b"1\n", b"2\n", b"3\n"]


async def ran(runtime: Runtime, script: str, **options: object) -> tuple[int, str]:
    command = ExecOptions(("sh", "-c", script), **options)  # type: ignore[arg-type]
    process = await runtime.exec("t1", command)
    said = b"".join([line.data async for line in process.output()])
    code = await process.wait()
    await process.close()
    return code, said.decode()


async def test_container_is_kept_from_harming_its_neighbours(runtime: Runtime):
    await runtime.probe()
    script = "cat /proc/self/oom_score_adj >/new; mv /new /checked"
    check = api.HealthCheck(test=("CMD-SHELL", script), interval_ns=10**8)
    run = sh("t1", "sleep 600", health_check=check)
    run.resources.reservations.memory_bytes = 1 << 29
    await runtime.prepare(run)
    started = await runtime.start("t1")
    async for health in runtime.health("t1"):
        if health.status is HealthStatus.HEALTHY:
            break
    _, scores = await ran(runtime, "cat /proc/1/oom_score_adj /proc/self/oom_score_adj /checked")
    assert scores.split() == [str(choose_oom_score(0, 1 << 29))] * 3
    _, pids = await ran(runtime, "cd /sys/fs/cgroup; cd pids 2>/dev/null; cat pids.max")
    assert int(pids) == default_pids_limit()
    if isinstance(runtime, DockerRuntime):
        shown = await runtime.images.docker.containers.container(started.container_id).show()
        assert shown["HostConfig"]["LogConfig"]["Config"].keys() == {"max-size", "max-file"}


async def test_exec_runs_as_given_user_and_ends_on_close(runtime: Runtime):
    await runtime.prepare(
        sh("t1", "sleep 600", capability_drop=("CHOWN",), groups=("7",), env=("B=x",))
    )
    await runtime.start("t1")
    show = "id; pwd; echo $A$B; grep CapEff /proc/self/status"
    code, said = await ran(runtime, show, user="5:6", working_dir="/tmp", env=("A=b=c", "B"))
    who, *rest = said.splitlines()
    assert who.endswith("groups=6,7")
    assert (code, rest) == (0, ["/tmp", "b=c", "CapEff:\t0000000000000000"])
    assert "groups=0(root)" in (await ran(runtime, "id"))[1]

    # `exec` must not wait for a background process that keeps the output pipe open.
    async with asyncio.timeout(20):
        assert await ran(runtime, "sleep 500 & echo begun; exit 3") == (3, "begun\n")
        assert (await ran(runtime, "sleep 500 & echo begun", tty=True))[1] == "begun\r\n"
    if runtime.name == "oci":  # Docker sets the terminal size only after the command starts.
        assert (await ran(runtime, "stty size", tty=True, size=(33, 99)))[1] == "33 99\r\n"

    process = await runtime.exec("t1", ExecOptions(("sleep", "501")))
    await runtime.exec_detached("t1", ExecOptions(("sleep", "502")))
    await process.close()
    running = (await ran(runtime, "ps"))[1]
    assert "sleep 502" in running
    if runtime.name == "oci":  # Docker can't kill an exec command.
        assert "sleep 501" not in running


async def test_exec_of_missing_command_fails(runtime: Runtime):
    await runtime.prepare(sh("t1", "sleep 600"))
    await runtime.start("t1")
    for tty in (False, True):
        try:
            process = await runtime.exec("t1", ExecOptions(("nosuch",), tty=tty))
        except RuntimeFailed as error:
            said, code = str(error), error.exit_code
        else:  # Docker reports the error in the command's output.
            said = b"".join([line.data async for line in process.output()]).decode()
            code = await process.wait()
            await process.close()
        assert 'exec: "nosuch": executable file not found in $PATH' in said
        assert code in (126, 127)
    with pytest.raises(RuntimeFailed, match="executable file not found"):
        await runtime.exec_detached("t1", ExecOptions(("nosuch",)))


async def test_images_are_loaded(runtime: Runtime, tmp_path: Path):
    name = "swarm/demo:loaded"
    assert not await runtime.images.has(name)
    await write_demo_image(tmp_path / "demo.tar", name)
    assert await runtime.images.load(tmp_path / "demo.tar") == [name]
    assert await runtime.images.has(name)
    (tmp_path / "damaged").write_bytes(b"no tar" * 1000)
    with pytest.raises(RuntimeRefused, match="damaged"):
        await runtime.images.load(tmp_path / "damaged")


async def told(attachment: Attachment, end: bytes) -> bytes:
    """Read the attached task's output until `end` appears."""
    seen = b""
    async with contextlib.aclosing(attachment.output()) as pieces:
        async for piece in pieces:
            seen += piece.data
            if end in seen:
                return seen
    raise AssertionError(f"it ended after {seen!r}")


async def test_first_attached_client_provides_task_stdin(runtime: Runtime):
    script = "echo early; cat; echo late >&2; exit 5"
    await runtime.prepare(sh("a1", script, open_stdin=True, attach_first=True))
    await runtime.start("a1")
    attachment = await runtime.attach("a1")
    assert attachment is not None
    assert (attachment.tty, attachment.stdin) == (False, True)
    await attachment.write(b"typed\n")
    await attachment.close_stdin()
    pieces = [(piece.stream, piece.data) async for piece in attachment.output()]
    assert b"".join(data for stream, data in pieces if stream == "stdout") == b"early\ntyped\n"
    assert b"".join(data for stream, data in pieces if stream == "stderr") == b"late\n"
    assert (await runtime.wait("a1")).exit_code == 5
    await attachment.close()
    assert await runtime.attach("a1") is None
    assert (b"typed\n") in [data for _, data in await output(runtime, "a1")]


async def test_terminal_can_be_resized_and_reattached(node: Node):
    runtime = node.runtime()
    try:
        await runtime.prepare(sh("a2", "exec sh", tty=True, open_stdin=True, attach_first=True))
        await runtime.start("a2")
        attachment = await runtime.attach("a2")
        assert attachment is not None
        assert attachment.tty
        await attachment.resize(33, 99)
        await attachment.write(b"stty size; x=4''2\r")
        assert b"33 99" in await told(attachment, b"33 99")
        await attachment.close()
        await runtime.close()

        runtime = node.runtime()  # Simulate an agent restart with a new driver.
        again = await runtime.attach("a2")
        assert again is not None
        await again.write(b"echo =$x=\r")
        await told(again, b"=42=")
        # An interactive shell ignores Ctrl-C at its prompt, so start a child to interrupt.
        await again.write(b"sh -c 'echo sl\"\"eeps; exec sleep 100'\r")
        await told(again, b"sleeps")
        await again.write(b"\x03exit 7\r")
        async for _ in again.output():
            pass
        await again.close()
        assert (await runtime.wait("a2")).exit_code == 7
    finally:
        await runtime.remove("a2")
        await runtime.close()


async def test_stdin_is_empty_without_open_stdin(runtime: Runtime):
    await runtime.prepare(sh("a3", "cat; echo done; exit 3"))
    await runtime.start("a3")
    assert (await runtime.wait("a3")).exit_code == 3
    assert await output(runtime, "a3") == [("stdout", b"done\n")]


async def test_files_and_processes_of_a_container(runtime: Runtime, tmp_path: Path) -> None:
    shared, outside = tmp_path / "shared", tmp_path / "outside"
    shared.mkdir()
    outside.write_text("the machine's")
    (shared / "escape").symlink_to(tmp_path)
    bind = api.Mount(type=api.MOUNT_TYPE_BIND, source=str(shared), target="/shared")
    await runtime.prepare(sh("t1", "cat /note > /shared/copy; exec sleep 1000", mounts=(bind,)))
    contents = await runtime.contents("t1")

    async def note() -> AsyncIterator[bytes]:
        member = tarfile.TarInfo("note")
        member.size = 5
        yield member.tobuf() + b"hello".ljust(1536, b"\0")

    async def read(path: str) -> bytes:
        return b"".join([piece.data async for piece in contents.read_files(path, stat_only=False)])

    await contents.write_files("/", note())
    await runtime.start("t1")
    async with asyncio.timeout(30):
        commands: list[str] = []
        while commands != ["sleep 1000"]:
            commands = [row.cells[-1] for row in (await contents.list_processes("-ef")).rows]
    await runtime.kill("t1")
    assert b"hello" in await read("/shared/copy")
    with pytest.raises(PathNotFound):
        await read("/shared/escape/outside")
    with pytest.raises(PathNotFound):
        await contents.write_files("/missing", note())


@pytest.mark.parametrize("node", ["oci"], indirect=True)
async def test_copy_follows_no_new_link_in_a_bind_source(runtime: Runtime, tmp_path: Path) -> None:
    for name in ("shared", "private"):
        (tmp_path / name / "data").mkdir(parents=True)
        (tmp_path / name / "data" / "file").write_text(f"{name} text")
    link = tmp_path / "link"
    link.symlink_to("shared")
    bind = api.Mount(type=api.MOUNT_TYPE_BIND, source=str(link / "data"), target="/data")
    await runtime.prepare(sh("t1", "true", mounts=(bind,)))

    async def read() -> bytes:
        pieces = (await runtime.contents("t1")).read_files("/data/file", stat_only=False)
        return b"".join([piece.data async for piece in pieces])

    link.unlink()
    link.symlink_to("private")
    assert b"shared text" in await read()
    for replaced in ("shared/data", "shared"):
        (tmp_path / replaced).rename(tmp_path / f"{replaced}.old")
        (tmp_path / replaced).symlink_to(tmp_path / replaced.replace("shared", "private"))
        with pytest.raises(RuntimeRefused, match="was replaced by a symbolic link"):
            await read()


@pytest.mark.parametrize("node", ["oci"], indirect=True)
@pytest.mark.parametrize("source", ["/", "/proc"])
async def test_copy_cannot_leave_through_a_mounted_proc(runtime: Runtime, source: str) -> None:
    bind = api.Mount(type=api.MOUNT_TYPE_BIND, source=source, target=f"/host{source}")
    await runtime.prepare(sh("t1", "true", mounts=(bind,)))
    contents = await runtime.contents("t1")
    assert [piece async for piece in contents.read_files("/host/proc", stat_only=True)]
    with pytest.raises(PathNotFound):
        await anext(contents.read_files(f"/host/proc/{os.getpid()}/root/etc", stat_only=True))


@pytest.mark.parametrize("node", ["docker"], indirect=True)
async def test_slow_start_keeps_the_first_output(
    runtime: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarm.worker.drivers.docker.runtime.HOLD_S", 0)
    await runtime.prepare(sh("t1", "echo first", attach_first=True))
    await runtime.start("t1")
    attachment = await runtime.attach("t1")
    assert attachment is not None
    assert [piece.data async for piece in attachment.output()] == [b"first\n"]
    await attachment.close()


async def test_image_whose_users_never_end_is_refused(runtime: Runtime, tmp_path: Path):
    entries = [Entry("etc"), Entry("etc/passwd", link="/dev/ptmx")]
    write_archive(tmp_path / "image.tar", "endless:1", entries, {"Cmd": ["/none"]})
    await runtime.images.load(tmp_path / "image.tar")
    with pytest.raises(RuntimeRefused, match="/etc/passwd is not a regular file"):
        await runtime.prepare(make_run("endless", "endless", "endless:1"))


@pytest.mark.parametrize("node", ["docker"], indirect=True)
async def test_volumes_can_be_below_an_absolute_link(runtime: Runtime, tmp_path: Path):
    busybox = await asyncio.to_thread(Path(shutil.which("busybox") or "").read_bytes)
    entries = [Entry("busybox", busybox), Entry("var"), Entry("var/run", link="/run")]
    entries += [Entry("run"), Entry("run/app"), Entry("run/app/dev", b"filled\n")]
    config = {"Cmd": ["/busybox", "cat", "/file"], "Volumes": {"/var/run/db": {}}}
    write_archive(tmp_path / "image.tar", "linked:1", entries, config)
    await runtime.images.load(tmp_path / "image.tar")
    name = f"parts{next(numbers)}"
    mounts = [*part_of(name, "dev", "/file"), *part_of(name, target="/var/run/app")]
    await runtime.prepare(make_run("linked", "linked", "linked:1", mounts=mounts))
    await runtime.start("linked")
    assert await first_line(runtime, "linked") == b"filled\n"


# This setting belongs to the container's own namespace, so a failing test doesn't harm the machine.
SETTING = "/proc/sys/kernel/domainname"


@pytest.mark.parametrize(
    ("volume", "entries"),
    [
        ("/x", [Entry("x", link="/dev"), Entry("dev"), Entry("dev/null", link=SETTING)]),
        ("/dev", [Entry("dev"), Entry("dev/null", link=SETTING)]),
        ("/x", [Entry("dev", link="/x/dev"), Entry("x"), Entry("x/dev")]),
    ],
    ids=["volume-through-a-link", "volume-at-dev", "dev-is-a-link"],
)
async def test_image_cannot_replace_dev_null(
    runtime: Runtime, tmp_path: Path, volume: str, entries: list[Entry]
):
    """The runtime opens /dev/null before /proc/sys is read-only, and may use it as stdout."""
    busybox = Entry(
        "busybox", await asyncio.to_thread(Path(shutil.which("busybox") or "").read_bytes)
    )
    script = "[ ! -L /dev ] && [ ! -L /dev/null ] && [ -c /dev/null ] && echo safe"
    config = {"Cmd": ["/busybox", "sh", "-c", script], "Volumes": {volume: {}}}
    write_archive(tmp_path / "image.tar", "links:1", [busybox, *entries], config)
    await runtime.images.load(tmp_path / "image.tar")
    try:
        await runtime.prepare(make_run("links", "links", "links:1"))
        await runtime.start("links")
    except (RuntimeRefused, RuntimeFailed) as error:
        assert "/dev" in str(error)  # noqa: PT017 - a runtime may also run the task safely
    else:
        assert await first_line(runtime, "links") == b"safe\n"


@pytest.mark.parametrize("folder", ["/", "/mounted"])
async def test_interrupted_copy_keeps_the_old_file(runtime: Runtime, tmp_path: Path, folder: str):
    (source := tmp_path / "file").write_text("old\n")
    bind = api.Mount(type=api.MOUNT_TYPE_BIND, source=str(source), target="/mounted/file")
    await runtime.prepare(sh("t1", "echo old > /file; echo up; sleep 1000", mounts=(bind,)))
    await runtime.start("t1")
    await first_line(runtime, "t1")
    contents = await runtime.contents("t1")

    async def show() -> bytes:
        script = f"cd {folder}; cat file; ls -A | grep tmp$ | grep -v ^tmp"
        process = await runtime.exec("t1", ExecOptions(("sh", "-c", script)))
        shown = b"".join([line.data async for line in process.output()])
        await process.close()
        return shown

    for how in INTERRUPTIONS:
        await interrupt_upload(contents, folder, "file", how)
        assert await show() == b"old\n"
    if folder == "/" or isinstance(runtime, OciRuntime):  # Docker can't write a mounted file.
        await contents.write_files(folder, send(pack_file("file", b"a new one")))
        assert await show() == b"a new one"


async def test_impossible_link_keeps_the_old_file(runtime: Runtime, tmp_path: Path):
    (tmp_path / "mounted").mkdir()
    (tmp_path / "mounted/file").touch()
    bind = api.Mount(type=api.MOUNT_TYPE_BIND, source=f"{tmp_path}/mounted", target="/tmp/mounted")
    await runtime.prepare(sh("t1", "true", mounts=(bind,)))
    contents = await runtime.contents("t1")
    await contents.write_files("/tmp", send(pack_file("file", b"old")))
    await contents.write_files("/tmp", send(pack_file("folder/other", b"another")))

    async def read_size() -> int:
        [only] = [piece async for piece in contents.read_files("/tmp/file", stat_only=True)]
        return only.stat.size_bytes

    for target in ("missing", "folder", "mounted/file"):
        with pytest.raises(RuntimeRefused, match="link"):
            await contents.write_files("/tmp", send(pack_header("file", tarfile.LNKTYPE, target)))
        assert await read_size() == len("old")
    if isinstance(runtime, DockerRuntime):
        with pytest.raises(RuntimeRefused, match="link"):
            await contents.write_files("/tmp", send(pack_header("file", tarfile.SYMTYPE, "../bin")))
        assert await read_size() == len("old")
    await contents.write_files("/tmp", send(pack_header("file", tarfile.LNKTYPE, "folder/other")))
    assert await read_size() == len("another")


@pytest.mark.parametrize("node", ["oci"], indirect=True)
async def test_copy_reaches_mounted_file_of_read_only_root(runtime: Runtime, tmp_path: Path):
    (source := tmp_path / "file").write_text("a longer one")
    bind = api.Mount(type=api.MOUNT_TYPE_BIND, source=str(source), target="/file")
    await runtime.prepare(sh("t1", "true", mounts=(bind,), read_only=True))
    contents = await runtime.contents("t1")
    await interrupt_upload(contents, "/", "file", "cut")
    assert source.read_text() == "a longer one"
    await contents.write_files("/", send(pack_file("file", b"new")))
    assert source.read_text() == "new"


async def test_next_task_continues_with_the_files(node: Node, runtime: Runtime):
    def run(task_id: str, script: str, files_id: str = "f1") -> TaskRun:
        secret = TaskFile("/run/secrets/key", task_id.encode() + b"\n")
        return sh(task_id, script, files_id=files_id, files=(secret,))

    await run_to_end(runtime, run("t1", "echo 1 > /rows; chown 7 /rows; rm /etc/group"))
    await runtime.prepare(run("cancelled", "true"))
    # The holder of the files may be removed before its successor starts.
    await runtime.remove("t1")
    restarted = node.runtime()
    script = "echo 2 >> /rows; cat /rows /run/secrets/key; stat -c %u /rows; ls /etc | grep group"
    await restarted.prepare(run("t2", script))
    pieces = (await restarted.contents("t2")).read_files("/rows", stat_only=True)
    assert [piece.stat.name async for piece in pieces] == ["rows"]
    assert await run_to_end(restarted, run("t2", script)) == [b"1", b"2", b"t2", b"7"]
    await restarted.close()
    assert await run_to_end(runtime, run("other", "ls / | grep rows", "f2")) == []
    for task_id in ("cancelled", "t2"):
        await runtime.remove(task_id)
    assert await run_to_end(runtime, run("t3", "ls / | grep rows")) == []


@pytest.mark.parametrize("node", ["docker"], indirect=True)
async def test_files_are_copied_without_dockers_folders(runtime: Runtime, monkeypatch, tmp_path):
    monkeypatch.setattr("swarm.worker.drivers.docker.kept_files._mark", lambda _: None)
    (folder := tmp_path / "data").mkdir(mode=0o700)
    bind = api.Mount(type=api.MOUNT_TYPE_BIND, source=str(folder), target="/app/data")

    def run(task_id: str, script: str) -> TaskRun:
        secret = TaskFile("/run/secrets/key", task_id.encode() + b"\n")
        return sh(task_id, script, files_id="f1", files=(secret,), mounts=(bind,))

    first = "echo 1 > /app/rows; chown 7 /app/rows; ln -s rows /app/link; touch /empty"
    await run_to_end(runtime, run("t1", first))
    await run_to_end(runtime, run("t2", "echo 2 >> /app/rows"))
    await runtime.remove("t1")
    script = "cat /app/link /empty /run/secrets/key; stat -c %u /app/rows"
    assert await run_to_end(runtime, run("t3", script)) == [b"1", b"2", b"t3", b"7"]
    assert folder.stat().st_mode & 0o777 == 0o700
