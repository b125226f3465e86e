"""Runs buildah in a container of its own, and each RUN step in another one (decision 37).

buildah is root, and a Dockerfile chooses the paths and URLs that it opens. In its sandbox it sees
only the machine's programs and certificates, its own storage, and the files of one build.
"""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import shlex
import shutil
import sys
from asyncio.subprocess import PIPE, STDOUT, Process
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from swarm import api
from swarm.host.trees import remove_tree
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.images.room import room_bytes
from swarm.model.login import Login
from swarm.worker.core.network.facts import DNS_ADDRESS
from swarm.worker.images import step_runtime
from swarm.worker.images.registry import auth_file
from swarm.worker.runtime.measured import CGROUPS
from swarm.worker.runtime.oci import bundle, cgroup
from swarm.worker.runtime.oci.container import BindMount, HostSetup, runtime_config
from swarm.worker.runtime.oci.user import ContainerUser
from swarm.worker.runtime.port import TaskRun

# buildah finds the registry logins and its OCI runtime at these paths.
LOGINS = "/logins.json"
STEP_RUNTIME = "/sandbox/runtime"

# /etc/ssl and /etc/pki also hold the machine's private keys, so only their public parts are named.
_MACHINE_PATHS = (
    "/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc/alternatives", "/etc/ld.so.cache",
    "/etc/nsswitch.conf", "/etc/passwd", "/etc/group", "/etc/ssl/certs", "/etc/ssl/cert.pem",
    "/etc/ssl/ca-bundle.pem", "/etc/pki/tls/certs", "/etc/pki/ca-trust", "/etc/pki/rpm-gpg",
    "/etc/ca-certificates", "/etc/crypto-policies", "/etc/docker/certs.d",
    "/etc/containers/certs.d", "/etc/containers/policy.json", "/etc/containers/registries.d",
    "/etc/containers/registries.conf.d",
)  # fmt: skip
# buildah stores `RUN --mount=type=cache` data in one of these folders, depending on its version.
_CACHES = ("/tmp/buildah-cache", "/tmp/buildah-cache-0")  # noqa: S108
_ENV = {
    "PATH": os.defpath,
    "HOME": "/run",
    "TMPDIR": "/tmp",  # noqa: S108
    "CONTAINERS_CONF": "/dev/null",
    "CONTAINERS_HELPER_BINARY_DIR": "/sandbox",
}
_CPU_SHARES = 256  # A task has 1024.
_MEMORY_SHARE = 0.75  # A build can use this share of the memory that is available at its start.
_OOM_SCORE_ADJ = 1000  # The kernel kills a build before any task.
_EMPTY_TIMEOUT_S = 10.0
_EMPTY_POLL_S = 0.02
# runc is the first process of a PID namespace, so the whole build dies with the agent. The bundle
# is on a private tmpfs, because it holds secrets and logins.
_START = (
    "setpriv", "--pdeathsig=KILL", "unshare", "--pid", "--fork", "--kill-child", "--mount",
    "--propagation=slave", "sh", "-ec",
    f"""
    mount -t tmpfs tmpfs bundle; cd bundle; mkdir -p root/var; ln -s /tmp root/var/tmp
    cat >config.json; cat "$1" >root{LOGINS}
    if [ "$2" ]; then touch net; mount --no-canonicalize --bind "$2" net; fi
    mount -t proc proc /proc
    exec "$3" --root "$PWD/state" run "$4"
    """,
    "sh",
)  # fmt: skip
# An empty tmpfs hides the machine's cgroups from buildah. Only the steps' runtime uncovers them.
_STEP_RUNTIME_SCRIPT = """#!/bin/sh -e
case " $* " in *" create "*) {python} -I -S /sandbox/step_runtime.py /sandbox/step.json;; esac
exec unshare --mount sh -ec 'umount /sys/fs/cgroup; exec "$@"' sh {program} "$@"
"""


@dataclass(frozen=True, slots=True)
class Job:
    """A command for the sandbox, with the files and the network that it can use."""

    argv: Sequence[str]
    env: dict[str, str] = field(repr=False)
    binds: Sequence[BindMount] = ()
    logins: Mapping[str, Login] = field(default_factory=dict[str, Login], repr=False)
    # The path of a network namespace. With "", the job has only a loopback interface.
    netns: str = ""
    uses_host_network: bool = False
    # If this is True, /tmp is in memory.
    has_secrets: bool = False


class Sandbox:
    """Runs jobs with the OCI runtime `program`. They share `folder`/storage and `folder`/cache."""

    def __init__(self, folder: Path, program: str) -> None:
        self._folder = folder
        self._program = program

    @asynccontextmanager
    async def run_job(self, job: Job) -> AsyncGenerator[Process]:
        """Start a job, and yield its process with stderr joined to stdout.

        Killing that process kills the whole job. This also happens when the block ends.
        """
        place = self._folder / "jobs" / f"build-{secrets.token_hex(8)}"
        process = None
        try:
            config = await finish_in_thread(self._prepare_job, job, place)
            with auth_file(job.logins) as logins:
                process = await asyncio.create_subprocess_exec(
                    *_START, logins, job.netns, self._program, place.name,
                    stdin=PIPE, stdout=PIPE, stderr=STDOUT, cwd=place, start_new_session=True,
                    env={"PATH": os.environ.get("PATH", os.defpath)},
                )  # fmt: skip
                assert process.stdin is not None
                process.stdin.write(json.dumps(config).encode())
                process.stdin.close()
                yield process
        finally:
            await uninterrupted(_end_job(place, process))

    async def remove_leftovers(self) -> None:
        """Remove the files and cgroups of a crashed agent's jobs."""
        for place in await asyncio.to_thread(list, self._folder.glob("jobs/*")):
            await _end_job(place, None)

    def _prepare_job(self, job: Job, place: Path) -> dict[str, Any]:
        """Write the files that the sandbox mounts, and return its config.json."""
        files = place / "sandbox"
        for folder in (files, place / "bundle", place / "tmp"):
            folder.mkdir(parents=True)
        for name in ("storage", "cache"):
            (self._folder / name).mkdir(exist_ok=True)
        python = os.path.realpath(sys.executable)
        program = shutil.which(self._program) or self._program
        script = _STEP_RUNTIME_SCRIPT.format(
            python=shlex.quote(python), program=shlex.quote(program)
        )
        (files / "runtime").write_text(script)
        (files / "runtime").chmod(0o700)
        # Newer versions of buildah don't start without this program, which we never let them use.
        (files / "netavark").symlink_to("/bin/false")
        shutil.copy(step_runtime.__file__, files)
        (files / "step.json").write_text(json.dumps(_step_template(place, program)))
        needed = [*_MACHINE_PATHS, sys.base_prefix, python, program, shutil.which(job.argv[0])]
        needed += [job.env.get("SSL_CERT_FILE"), *job.env.get("SSL_CERT_DIR", "").split(":")]
        binds = [
            *_bind_machine_paths([path for path in needed if path]),
            *_bind_name_files(job, files),
            BindMount(str(files), "/sandbox", read_only=True),
            BindMount(str(self._folder / "storage"), "/storage"),
            *([] if job.has_secrets else [BindMount(str(place / "tmp"), "/tmp")]),  # noqa: S108
            *(BindMount(str(self._folder / "cache"), target) for target in _CACHES),
            *job.binds,
        ]
        return _sandbox_config(job, place, binds)


async def _end_job(place: Path, process: Process | None) -> None:
    if process is not None:
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate()
    with suppress(TimeoutError):
        async with asyncio.timeout(_EMPTY_TIMEOUT_S):
            for group in map(cgroup.group_path, (place.name, f"{place.name}-step")):
                # The kernel needs a moment to kill all processes, and it sends no event.
                while not await asyncio.to_thread(cgroup.remove_group, group):  # noqa: ASYNC110
                    await asyncio.sleep(_EMPTY_POLL_S)
    await asyncio.to_thread(remove_tree, place)


def _bind_machine_paths(paths: Sequence[str]) -> list[BindMount]:
    """Return read-only mounts for the paths that exist and aren't below another one."""
    found = {Path(path).absolute() for path in paths if Path(path).exists()} - {Path("/")}
    return [
        BindMount(str(path), str(path), read_only=True)
        for path in sorted(found)
        if found.isdisjoint(path.parents)
    ]


def _bind_name_files(job: Job, files: Path) -> list[BindMount]:
    """Return the mounts of /etc/hosts and /etc/resolv.conf. buildah copies both for each step."""
    if job.uses_host_network:
        return _bind_machine_paths(["/etc/hosts", "/etc/resolv.conf"])
    dns = api.DnsConfig(nameservers=[DNS_ADDRESS])
    (files / "resolv.conf").write_text(bundle.resolv_conf(dns, *bundle.RESOLV_CONFS))
    (files / "hosts").write_text("\n".join([*bundle.LOCAL_HOSTS, "127.0.1.1\tbuild\n"]))
    return [BindMount(str(files / name), f"/etc/{name}", True) for name in ("hosts", "resolv.conf")]


def _step_template(place: Path, program: str) -> dict[str, Any]:
    """Return the config.json of a step, which stays in the sandbox's network namespace."""
    # This limit stops one `fallocate` from taking the disk faster than the builder can react.
    room = room_bytes(place)
    container = api.ContainerSpec(
        command=["true"], ulimits=[api.Ulimit(name="fsize", soft=room, hard=room)]
    )
    host = bundle.describe_host("", cgroup.group_path(f"{place.name}-step"), "", "build", ())
    return _limited_config(container, replace(host, program=program))


def _sandbox_config(job: Job, place: Path, binds: Sequence[BindMount]) -> dict[str, Any]:
    in_memory = ["/run", *(["/tmp"] if job.has_secrets else [])]  # noqa: S108
    container = api.ContainerSpec(
        command=job.argv,
        capability_add=["ALL"],
        privileges=api.Privileges(seccomp_mode="unconfined"),
        mounts=[api.Mount(type=api.MOUNT_TYPE_TMPFS, target=target) for target in in_memory],
    )
    netns = "" if job.uses_host_network else str(place / "bundle" / "net")
    host = bundle.describe_host("root", cgroup.group_path(place.name), netns, "build", binds)
    # The steps' cgroup is beside this one, so a cgroup namespace would hide it.
    config = _limited_config(container, replace(host, unified=False))
    config["process"]["env"] = [f"{name}={value}" for name, value in (_ENV | job.env).items()]
    config["mounts"] = [mount for mount in config["mounts"] if mount["type"] != "cgroup"]
    cgroups = str(CGROUPS)
    config["mounts"] += [
        {"destination": cgroups, "type": "bind", "source": cgroups, "options": ["rbind"]},
        {"destination": cgroups, "type": "tmpfs", "source": "tmpfs", "options": ["ro"]},
    ]
    if not job.netns:
        for namespace in config["linux"]["namespaces"]:
            namespace.pop("path", None)
    return config


def _limited_config(container: api.ContainerSpec, host: HostSetup) -> dict[str, Any]:
    """Return a task's config.json, with the limits of a build."""
    run = TaskRun("build", "build", container)
    container.oom_score_adj = _OOM_SCORE_ADJ
    if cgroup.has_controller("memory"):
        run.resources.limits.memory_bytes = int(_MEMORY_SHARE * _available_memory_bytes())
    config = runtime_config(run, {}, ContainerUser(0, 0, (), "/root"), host)
    if cgroup.has_controller("cpu"):
        config["linux"]["resources"]["cpu"] = {"shares": _CPU_SHARES}
    return config


def _available_memory_bytes() -> int:
    kibibytes = Path("/proc/meminfo").read_text().partition("MemAvailable:")[2].split()[0]
    return int(kibibytes) * 1024
