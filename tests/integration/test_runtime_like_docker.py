"""Compares the containers of the runtime `oci` with those of a real Docker.

Each difference must be in the table "Isolation" of docs/reference/differences.md.
"""

from __future__ import annotations

import json
import re
import secrets
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from swarm import api
from swarm.worker.runtime.builtin_images.demo import DEMO_REFERENCE
from swarm.worker.runtime.docker.runtime import DockerRuntime
from swarm.worker.runtime.oci.runtime import OciRuntime
from swarm.worker.runtime.port import ExecOptions, Identity, Runtime, RuntimeFailed, RuntimeRefused
from tests.support.needs import DOCKER, needs
from tests.support.task_runs import make_run

pytestmark = needs(*DOCKER, "python3-venv", "mount")

DIFFERENCES = Path(__file__).parents[2] / "docs" / "reference" / "differences.md"
CONTAINER_ID = "0123456789abcdef" * 4

# The probe prints one fact on each line. It runs with the machine's Python.
PROBE = r"""
import ctypes, errno, glob, os, socket, stat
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


def read_dockers_config(pid: int) -> dict[str, Any]:
    """Return a container's config.json from the folder in which containerd's shim runs."""
    (shim,) = re.findall(r"PPid:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return json.loads(Path(f"/proc/{shim}/cwd/config.json").read_text())


def list_facts(config: dict[str, Any]) -> Iterator[str]:
    """Yield each setting of a config.json as its kind, its name and its values."""
    process, linux = config["process"], config["linux"]
    for kind in ("maskedPaths", "readonlyPaths"):
        for path in linux[kind]:
            yield f"{kind} {re.sub(r'.*/(?=thermal_throttle)', '', path)}"
    for mount in config["mounts"]:
        yield f"mount {mount['destination']} {mount['type']}"
        for option in set(mount["options"]) - {"rw"}:
            yield f"option {option.replace('67108864', '65536k')} {mount['destination']}"
    for kind, names in process["capabilities"].items():
        yield from (f"capability {kind} {name}" for name in names or ())
    yield from (f"namespace {namespace['type']}" for namespace in linux["namespaces"])
    yield from (f"device {device['path']}" for device in linux.get("devices") or ())
    yield from (f"sysctl {name} {value}" for name, value in linux.get("sysctl", {}).items())
    yield from (f"rlimit {limit['type']}" for limit in process.get("rlimits") or ())
    yield f"user {process['user']['uid']}:{process['user']['gid']}"
    yield from (f"group {gid}" for gid in process["user"].get("additionalGids") or ())
    for key in ("oomScoreAdj", "noNewPrivileges", "apparmorProfile"):
        yield from [f"process {process[key]} {key}"] if process.get(key) else []
    yield f"propagation {linux.get('rootfsPropagation') or 'default'}"
    yield f"pids {linux['resources'].get('pids', {}).get('limit')}"
    for rule in linux["resources"]["devices"]:
        # runc adds the rules for the standard character devices by itself.
        if rule.get("type") != "c":
            yield f"device-rule {rule['allow']} {rule.get('type')} {rule['access']}"
    yield from list_seccomp_facts(linux["seccomp"])


def list_seccomp_facts(profile: dict[str, Any]) -> Iterator[str]:
    yield f"seccomp {profile['defaultAction']} {profile.get('defaultErrnoRet', 1)}"
    yield from (f"seccomp {name}" for name in profile["architectures"])
    for rule in profile["syscalls"]:
        checks = [(each["index"], each["op"], each["value"]) for each in rule.get("args", ())]
        yield from (f"call {name} {rule['action']} {checks}" for name in rule["names"])


def is_documented(fact: str) -> bool:
    """Return True if the table has the fact's name in backticks. `*` stands for any text."""
    table = DIFFERENCES.read_text().partition("## Isolation")[2].partition("\n## ")[0]
    name = fact.split()[1]
    patterns = re.findall(r"`([^`]+)`", table)
    return any(re.fullmatch(re.escape(each).replace(r"\*", ".*"), name) for each in patterns)


@pytest.mark.parametrize(
    "fields",
    [{}, {"user": "1000:1001", "groups": ["7"]}, {"capability_add": ["SYS_ADMIN", "SYS_PTRACE"]}],
    ids=["root", "user", "admin"],
)
async def test_each_difference_from_docker_is_documented(
    runtimes: dict[str, Runtime], tmp_path: Path, fields: dict[str, Any]
):
    facts: dict[str, set[str]] = {}
    for name, runtime in runtimes.items():
        pid = await start(runtime, "t", mounts=PYTHON_MOUNTS, **fields)
        own = tmp_path / "oci" / "tasks" / "t" / "config.json"
        config = json.loads(own.read_text()) if name == "oci" else read_dockers_config(pid)
        probed = await execute(runtime, "t", "/usr/bin/python3", "-I", "-c", PROBE)
        facts[name] = {*list_facts(config), *probed.splitlines()}
    # An old Docker allows these, so the comparison wouldn't notice if we did too.
    assert {
        "probe io_uring_setup EPERM",
        "probe AF_VSOCK EPERM",
        "probe AF_ALG EPERM",
        "probe newer-call ENOSYS",
    } <= facts["oci"]
    undocumented = [
        f"only {name}: {fact}"
        for name, other in (("oci", "docker"), ("docker", "oci"))
        for fact in sorted(facts[name] - facts[other])
        if not is_documented(fact)
    ]
    assert not undocumented, "\n".join(undocumented)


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
