"""Start the same container on runc and on Docker, and list what its processes can do."""

import secrets
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from swarm import api
from swarm.worker.drivers.docker.runtime import DockerRuntime
from swarm.worker.drivers.oci.runtime import OciRuntime
from swarm.worker.runtime.builtin_images.demo import DEMO_REFERENCE
from swarm.worker.runtime.driver import ExecOptions, Identity, Runtime
from tests.support.agent.runtimes import make_run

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
