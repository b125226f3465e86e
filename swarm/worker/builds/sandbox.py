"""Runs the builder in a container of its own, and each RUN step in another one.

The builder is root, and a Dockerfile chooses the paths and URLs that it opens. In its sandbox it
sees only the machine's programs and certificates, its own storage, and the layers of its bases. See
docs/design/images.md.
"""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import shutil
import sys
from asyncio.subprocess import PIPE, STDOUT, Process
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from swarm import api
from swarm.host.trees import remove_tree
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.images.room import room_bytes
from swarm.model.containers.oom_scores import HELPER_OOM_SCORE
from swarm.model.quoting import quote_word
from swarm.worker.builds import step_runtime
from swarm.worker.core.network.facts import DNS_ADDRESS
from swarm.worker.drivers.oci import bundle, cgroup
from swarm.worker.drivers.oci.container import DEFAULT_PATH, BindMount, HostSetup, runtime_config
from swarm.worker.drivers.oci.user import ContainerUser
from swarm.worker.runtime import apparmor
from swarm.worker.runtime.driver import TaskRun
from swarm.worker.runtime.measured import CGROUPS

# /etc/ssl and /etc/pki also hold the machine's private keys, so only their public parts are named.
_MACHINE_PATHS = (
    "/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc/alternatives", "/etc/ld.so.cache",
    "/etc/nsswitch.conf", "/etc/passwd", "/etc/group", "/etc/ssl/certs", "/etc/ssl/cert.pem",
    "/etc/ssl/ca-bundle.pem", "/etc/pki/tls/certs", "/etc/pki/ca-trust", "/etc/pki/rpm-gpg",
    "/etc/ca-certificates", "/etc/crypto-policies", "/etc/docker/certs.d",
)  # fmt: skip
_PROGRAMS = ("dockerd", "containerd")
# BuildKit writes each step's config.json to the last folder, and that file can hold secrets.
_IN_MEMORY = ("/run", "/tmp", "/storage/buildkit/executor")  # noqa: S108
_CPU_SHARES = 256  # A task has 1024.
_MEMORY_SHARE = 0.75  # A sandbox gets this share of the memory that is available at its start.
_EMPTY_TIMEOUT_S = 10.0
_EMPTY_POLL_S = 0.02
_LOG_BYTES_MAX = 4096
# runc is the first process of a PID namespace, so the whole sandbox dies with the agent. The bundle
# is on a private tmpfs, because it can hold a proxy's password.
_START = (
    "setpriv", "--pdeathsig=KILL", "unshare", "--pid", "--fork", "--kill-child", "--mount",
    "--propagation=slave", "sh", "-ec",
    """
    mount -t tmpfs tmpfs bundle; cd bundle; mkdir -p root/var; ln -s /run root/var/run
    cat >config.json
    if [ "$1" ]; then touch net; mount --no-canonicalize --bind "$1" net; fi
    mount -t proc proc /proc
    exec "$2" --root "$PWD/state" run "$3"
    """,
    "sh",
)  # fmt: skip
# The steps' cgroups lie in that of the sandbox, so all share its limits. With cgroup v2, such a
# parent can have no process of its own.
_LEAVE_CGROUP = """
unshare --mount sh -ec 'umount -l {root} {root}; mkdir {leaf}; echo 1 >{leaf}/cgroup.procs'
"""
# The builder takes this script for runc. Only the script uncovers the writable cgroups.
_STEP_RUNTIME_SCRIPT = """#!/bin/sh
case $1 in --version | features) exec {program} "$1" ;; esac
exec unshare --mount {python} -I -S /sandbox/step_runtime.py {program} "$@"
"""


class Sandbox:
    """A running sandbox with its temporary files in `place`. It sees `sockets` as /socket."""

    def __init__(self, place: Path, program: str, process: Process) -> None:
        self.place = place
        self.sockets = place / "socket"
        self.storage = _storage_of(place)
        self._program = program
        self._process = process
        self._log = asyncio.create_task(self._read_log())

    @property
    def has_ended(self) -> bool:
        return self._process.returncode is not None

    def kill(self) -> None:
        with suppress(ProcessLookupError):
            self._process.kill()

    async def read_last_line(self) -> str:
        """Wait for the sandbox's end, and return the last line that it has printed."""
        log = await asyncio.shield(self._log)
        return log.decode(errors="replace").strip().rpartition("\n")[2]

    def write_step_template(self) -> None:
        """Write the config.json of the following steps, with the disk space that is free now."""
        fresh = self.place / secrets.token_hex(8)
        fresh.write_text(json.dumps(_step_template(self.place, self._program)))
        fresh.rename(self.place / "sandbox" / "step.json")

    async def _read_log(self) -> bytes:
        assert self._process.stdout is not None
        log = b""
        while data := await self._process.stdout.read(_LOG_BYTES_MAX):
            log = (log + data)[-_LOG_BYTES_MAX:]
        await self._process.wait()
        return log


@asynccontextmanager
async def open_sandbox(
    folder: Path, program: str, script: str, env: Mapping[str, str], netns: str
) -> AsyncGenerator[Sandbox]:
    """Run a shell script with the OCI runtime `program`, and kill it when the block ends.

    The script sees `folder`/storage as /storage. `netns` is the path of its network namespace. With
    "", it has only a loopback interface.
    """
    place = folder / f"build-{secrets.token_hex(8)}"
    program = shutil.which(program) or program
    sandbox = None
    try:
        binds = await finish_in_thread(_write_files, place, program, env)
        config = await asyncio.to_thread(_sandbox_config, place, script, env, netns, binds)
        # A change of the profile clears the signal of --pdeathsig, so it must come first.
        prefix = await asyncio.to_thread(apparmor.sandbox_prefix)
        process = await asyncio.create_subprocess_exec(
            *prefix, *_START, netns, program, place.name,
            stdin=PIPE, stdout=PIPE, stderr=STDOUT, cwd=place, start_new_session=True,
            env={"PATH": os.environ.get("PATH", os.defpath)},
        )  # fmt: skip
        sandbox = Sandbox(place, program, process)
        assert process.stdin is not None
        process.stdin.write(json.dumps(config).encode())
        process.stdin.close()
        yield sandbox
    finally:
        await uninterrupted(remove_sandbox(place, sandbox))


def list_missing_programs(oci_program: str) -> list[str]:
    """Return the programs that a builder in a sandbox needs, and that this machine lacks."""
    needed = (*_PROGRAMS, oci_program, "setpriv", "unshare")
    return [name for name in needed if not shutil.which(name)]


async def try_sandbox(folder: Path, program: str) -> str:
    """Run the builder's programs in a sandbox. Return the reason if that fails, or ""."""
    script = "".join(f"{name} --version; " for name in _PROGRAMS) + "echo done"
    async with open_sandbox(folder, program, script, {}, "") as sandbox:
        last_line = await sandbox.read_last_line()
    return "" if last_line == "done" else last_line or "it ended without a message"


def list_sandboxes(worker_folder: Path) -> list[Path]:
    """Return the places of an agent's sandboxes. A killed agent leaves them behind."""
    return list(worker_folder.glob("builder/engines/*/build-*"))


async def remove_sandbox(place: Path, running: Sandbox | None = None) -> None:
    """Remove the temporary files and the cgroups of a sandbox, after killing it if it runs."""
    if running is not None:
        running.kill()
        await running.read_last_line()
    group = cgroup.group_path(place.name)
    with suppress(TimeoutError):
        async with asyncio.timeout(_EMPTY_TIMEOUT_S):
            # The kernel needs a moment to kill all processes, and it sends no event.
            while not await asyncio.to_thread(cgroup.remove_group, group):  # noqa: ASYNC110
                await asyncio.sleep(_EMPTY_POLL_S)
    await asyncio.to_thread(remove_tree, place)


def _storage_of(place: Path) -> Path:
    return place.parent / "storage"


def _write_files(place: Path, program: str, env: Mapping[str, str]) -> list[BindMount]:
    """Write the files that a sandbox needs, and return all its bind mounts."""
    files, storage = place / "sandbox", _storage_of(place)
    for folder in (files, place / "bundle", place / "socket", storage):
        folder.mkdir(parents=True, exist_ok=True)
    python = os.path.realpath(sys.executable)
    script = _STEP_RUNTIME_SCRIPT.format(python=quote_word(python), program=quote_word(program))
    (files / "runc").write_text(script)
    (files / "runc").chmod(0o700)
    shutil.copy(step_runtime.__file__, files)
    needed = [*_MACHINE_PATHS, os.path.realpath(sys.base_prefix), python, program]
    for name in _PROGRAMS:
        needed.append(os.path.realpath(shutil.which(name) or name))
        (files / name).symlink_to(needed[-1])
    # Newer versions of dockerd don't start without this program, which builds never use.
    (files / "docker-proxy").symlink_to("/bin/false")
    needed += [env.get("SSL_CERT_FILE", ""), *env.get("SSL_CERT_DIR", "").split(":")]
    return [
        *_bind_machine_paths([path for path in needed if path]),
        *_bind_name_files(files),
        BindMount(str(files), "/sandbox", read_only=True),
        BindMount(str(place / "socket"), "/socket"),
        BindMount(str(storage), "/storage"),
    ]


def _bind_machine_paths(paths: Sequence[str]) -> list[BindMount]:
    """Return read-only mounts for the paths that exist and aren't below another one."""
    found = {Path(path).absolute() for path in paths if Path(path).exists()} - {Path("/")}
    return [
        BindMount(str(path), str(path), read_only=True)
        for path in sorted(found)
        if found.isdisjoint(path.parents)
    ]


def _bind_name_files(files: Path) -> list[BindMount]:
    dns = api.DnsConfig(nameservers=[DNS_ADDRESS])
    (files / "resolv.conf").write_text(bundle.resolv_conf(dns, *bundle.RESOLV_CONFS))
    (files / "resolv.conf").chmod(0o644)
    (files / "hosts").write_text("\n".join([*bundle.LOCAL_HOSTS, "127.0.1.1\tbuild\n"]))
    return [BindMount(str(files / name), f"/etc/{name}", True) for name in ("hosts", "resolv.conf")]


def _step_template(place: Path, program: str) -> dict[str, Any]:
    """Return the config.json of a step, which stays in the sandbox's network namespace."""
    # This limit stops one `fallocate` from taking the disk faster than the builder can react.
    room = room_bytes(place)
    container = api.ContainerSpec(
        command=["true"], ulimits=[api.Ulimit(name="fsize", soft=room, hard=room)]
    )
    # BuildKit's own file would replace a name server on loopback with a public one.
    names = BindMount("/etc/resolv.conf", "/etc/resolv.conf", read_only=True)
    host = bundle.describe_host("", cgroup.group_path(place.name), "", "buildkitsandbox", [names])
    return _limited_config(container, replace(host, program=program))


def _sandbox_config(
    place: Path, script: str, env: Mapping[str, str], netns: str, binds: Sequence[BindMount]
) -> dict[str, Any]:
    group, cgroups = cgroup.group_path(place.name), str(CGROUPS)
    host = bundle.describe_host("root", group, str(place / "bundle" / "net"), "build", binds)
    if host.unified:
        script = _LEAVE_CGROUP.format(root=cgroups, leaf=f"{cgroups}{group}/builder") + script
    container = api.ContainerSpec(
        command=["sh", "-ec", script],
        capability_add=["ALL"],
        # The builder keeps the profile of the runc that starts it.
        privileges=api.Privileges(seccomp_mode="unconfined", apparmor_mode="disabled"),
        mounts=[api.Mount(type=api.MOUNT_TYPE_TMPFS, target=target) for target in _IN_MEMORY],
    )
    # A cgroup namespace would change the steps' paths. The builder must survive a step's fork bomb.
    host = replace(host, unified=False, default_pids_limit=2 * host.default_pids_limit)
    config = _limited_config(container, host)
    path = DEFAULT_PATH.replace("=", "=/sandbox:")
    config["process"]["env"] = [path, "HOME=/run", *map("=".join, env.items())]
    # A container's usual read-only cgroups cover the writable ones. The kernel needs another file
    # system between two mounts of cgroup v2.
    covering = next(at for at, mount in enumerate(config["mounts"]) if mount["type"] == "cgroup")
    config["mounts"][covering:covering] = [
        {"destination": cgroups, "type": "bind", "source": cgroups, "options": ["rbind"]},
        {"destination": cgroups, "type": "tmpfs", "source": "tmpfs", "options": []},
    ]
    if not netns:
        for namespace in config["linux"]["namespaces"]:
            namespace.pop("path", None)
    return config


def _limited_config(container: api.ContainerSpec, host: HostSetup) -> dict[str, Any]:
    """Return a task's config.json, with the limits of a build."""
    run = TaskRun("build", "build", container)
    container.oom_score_adj = HELPER_OOM_SCORE
    if cgroup.has_controller("memory"):
        run.resources.limits.memory_bytes = int(_MEMORY_SHARE * _available_memory_bytes())
    config = runtime_config(run, {}, ContainerUser(0, 0, (), "/root"), host)
    if cgroup.has_controller("cpu"):
        config["linux"]["resources"]["cpu"] = {"shares": _CPU_SHARES}
    return config


def _available_memory_bytes() -> int:
    kibibytes = Path("/proc/meminfo").read_text().partition("MemAvailable:")[2].split()[0]
    return int(kibibytes) * 1024
