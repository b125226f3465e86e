"""The runtime `oci` confines containers as Docker does.

tests/extended/docker/test_like_docker.py compares all settings with those of a current Docker.
"""

from __future__ import annotations

import secrets
import subprocess
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from swarm import api
from swarm.worker.runtime.builtin_images.demo import DEMO_REFERENCE
from swarm.worker.runtime.docker.runtime import DockerRuntime
from swarm.worker.runtime.oci.runtime import OciRuntime
from swarm.worker.runtime.port import ExecOptions, Identity, Runtime, RuntimeFailed, RuntimeRefused
from tests.support.agent.runtimes import make_run
from tests.support.needs import DOCKER, needs

pytestmark = needs(*DOCKER, "python3-venv", "mount")

CONTAINER_ID = "0123456789abcdef" * 4

# The probe prints one fact on each line. It runs with the machine's Python.
PROBE = r"""
import contextlib, ctypes, errno, glob, os, socket, stat
libc = ctypes.CDLL(None, use_errno=True)
def attempt(name, work):
    try:
        work()
        print("probe", name, "works")
    except OSError as error:
        print("probe", name, errno.errorcode[error.errno])
def call(function, *arguments):
    if function(*arguments) < 0:
        raise OSError(ctypes.get_errno(), "")
attempt("io_uring_setup", lambda: call(libc.syscall, 425, 1, ctypes.create_string_buffer(120)))
attempt("clone3", lambda: call(libc.syscall, 435, 0, 0))
attempt("newer-call", lambda: call(libc.syscall, 500))
attempt("unshare", lambda: call(libc.unshare, 0x10000000))
attempt("personality", lambda: call(libc.personality, 0x40000))
attempt("AF_VSOCK", lambda: socket.socket(socket.AF_VSOCK))
attempt("AF_ALG", lambda: socket.socket(socket.AF_ALG, socket.SOCK_SEQPACKET))
attempt("netlink", lambda: socket.socket(socket.AF_NETLINK, socket.SOCK_RAW))
attempt("raw", lambda: socket.socket(socket.AF_INET, socket.SOCK_RAW, 1))
attempt("ping", lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM, 1))
attempt("port-80", lambda: socket.socket().bind(("", 80)))
attempt("mknod", lambda: os.mknod("/dev/shm/disk", stat.S_IFBLK | 0o600, os.makedev(7, 0)))
attempt("disk", lambda: (os.mknod("/disk", stat.S_IFBLK | 0o600, os.makedev(7, 0)), open("/disk")))
attempt("sysctl", lambda: open("/proc/sys/kernel/domainname", "w"))
attempt("/.dockerenv", lambda: os.stat("/.dockerenv"))
for path in glob.glob("/dev/*"):
    print("probe", path, stat.filemode(os.lstat(path).st_mode))
for line in open("/etc/hosts"):
    print("hosts", *line.split())
for line in open("/proc/1/limits"):
    print("limit", "-".join(line[4:26].split()), *line[26:].split())
for name, value in os.environ.items():
    print("env", name, value)
for line in open("/proc/self/mountinfo"):
    print("mounted", *line.split()[4:6])
for path in glob.glob("/proc/sys/net/ipv[46]/*") + glob.glob("/proc/sys/net/ipv[46]/conf/*/*"):
    with contextlib.suppress(OSError):
        print("sysctl", path[10:].replace("/", "."), *open(path).read().split())
for line in open("/proc/self/status"):
    if line.startswith(("Cap", "Uid", "Gid", "Groups", "NoNewPrivs", "Seccomp:", "Umask")):
        print("probe", *line.split())
"""
PYTHON_MOUNTS = [
    api.Mount(
        type=api.MOUNT_TYPE_BIND, source=str(path.resolve()), target=str(path), read_only=True
    )
    for path in map(Path, ("/usr", "/lib", "/lib64"))
    if path.exists()
]


@pytest.fixture
async def runtimes(dockerd: Path, tmp_path: Path) -> AsyncIterator[dict[str, Runtime]]:
    async with open_runtimes(dockerd, tmp_path) as opened:
        yield opened


@asynccontextmanager
async def open_runtimes(dockerd: Path, tmp_path: Path) -> AsyncGenerator[dict[str, Runtime]]:
    identity = Identity(secrets.token_hex(8), "n1")
    made: dict[str, Runtime] = {
        "oci": OciRuntime(identity, tmp_path / "oci"),
        "docker": DockerRuntime(identity, str(dockerd), tmp_path / "docker"),
    }
    yield made
    for runtime in made.values():
        for found in await runtime.list():
            await runtime.remove(found.task_id)
        await runtime.close()


async def start(runtime: Runtime, task_id: str, **fields: Any) -> int:
    """Start an idle container, and return its PID."""
    name = f"{task_id}.{secrets.token_hex(4)}"
    fields |= {"args": ("sleep", "600"), "predefined_network": "none", "container_id": CONTAINER_ID}
    await runtime.prepare(make_run(task_id, name, DEMO_REFERENCE, **fields))
    return (await runtime.start(task_id)).pid


async def execute(runtime: Runtime, task_id: str, *command: str) -> str:
    process = await runtime.exec(task_id, ExecOptions(command))
    output = b"".join([line.data async for line in process.output()])
    await process.wait()
    await process.close()
    return output.decode()


async def probe(runtime: Runtime, task_id: str) -> set[str]:
    """Return what a process can see and do in a container that has `PYTHON_MOUNTS`."""
    output = await execute(runtime, task_id, "/usr/bin/python3", "-I", "-c", PROBE)
    assert "Traceback" not in output, output
    return set(output.splitlines())


@pytest.mark.parametrize("added", [[], ["SYS_ADMIN", "SYS_PTRACE"]], ids=["root", "admin"])
async def test_dangerous_calls_are_refused(runtimes: dict[str, Runtime], added: list[str]):
    await start(runtimes["oci"], "t", mounts=PYTHON_MOUNTS, capability_add=added)
    assert {
        "probe io_uring_setup EPERM",
        "probe AF_VSOCK EPERM",
        "probe AF_ALG EPERM",
        "probe newer-call ENOSYS",
    } <= await probe(runtimes["oci"], "t")


async def test_container_finds_its_id_among_its_mounts(runtimes: dict[str, Runtime]):
    await start(runtimes["oci"], "t", hostname="edge")
    mounts = await execute(runtimes["oci"], "t", "cat", "/proc/self/mountinfo")
    assert f"/docker/containers/{CONTAINER_ID}/hostname" in mounts


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """Yield a private mount, which has another one at `below`."""
    for path in (tmp_path / "disk", tmp_path / "disk" / "below"):
        path.mkdir()
        subprocess.run(["mount", "--make-private", "-t", "tmpfs", "tmpfs", path], check=True)
    yield tmp_path / "disk"
    subprocess.run(["umount", "--lazy", tmp_path / "disk"], check=True)


def bind(source: Path, target: str, **fields: Any) -> api.Mount:
    return api.Mount(type=api.MOUNT_TYPE_BIND, source=str(source), target=target, **fields)


async def test_mounts_below_a_read_only_bind_are_read_only(
    disk: Path, runtimes: dict[str, Runtime]
):
    (disk / "own").mkdir()
    mounts = [bind(disk, "/r", read_only=True), bind(disk / "below", "/r/own")]
    for runtime in runtimes.values():
        await start(runtime, "t", mounts=mounts)
        said = await execute(runtime, "t", "touch", "/r/below/file", "/r/own/file")
        assert said == "touch: /r/below/file: Read-only file system\n"


def make_shared(path: Path) -> None:
    subprocess.run(["mount", "--make-rshared", path], check=True)


async def test_shared_bind_passes_mounts_on(disk: Path, runtimes: dict[str, Runtime]):
    runtime = runtimes["oci"]
    mounter = {
        "mounts": [bind(disk, "/cloud", bind_propagation="rshared")],
        "capability_add": ["SYS_ADMIN"],
    }
    with pytest.raises((RuntimeRefused, RuntimeFailed), match="it is not a shared mount"):
        await start(runtime, "refused", **mounter)
    make_shared(disk)
    await start(runtime, "mounter", **mounter)
    await start(runtime, "reader", mounts=[bind(disk, "/cloud", bind_propagation="rslave")])
    script = "mkdir /cloud/new && mount -t tmpfs none /cloud/new && touch /cloud/new/file"
    assert await execute(runtime, "mounter", "sh", "-c", script) == ""
    assert await execute(runtime, "reader", "ls", "/cloud/new") == "file\n"
    assert (disk / "new" / "file").exists()
