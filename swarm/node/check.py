"""The `swarmd check` command, which tests whether this machine can be a node.

Each finding says what is wrong and how to fix it. A warning means that a feature is limited. A
problem means that swarmd can't work.
"""

import asyncio
import os
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from pathlib import Path

from swarm.daemon.sockets.unix_path import is_listening
from swarm.node import machine
from swarm.node.addresses import AddressError, resolve_addresses
from swarm.node.config import NodeConfig
from swarm.node.listeners import ListenError, check_ports_free
from swarm.worker.runtime.port import Identity, RuntimeFailed
from swarm.worker.runtime.select import AUTO, RuntimeConfig, choose_runtime

_GIB = 1 << 30
_SPACE_LEAST, _SPACE_COMFORTABLE = _GIB // 2, 4 * _GIB
# A vote must be synced to disk, so elections fail if fsync takes nearly as long as the election
# timeout (0.7 s).
_FSYNC_SLOW_MS, _FSYNC_TOO_SLOW_MS = 10.0, 300.0


class Severity(StrEnum):
    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


@dataclass(frozen=True, slots=True)
class Finding:
    verdict: Severity
    about: str
    text: str


def check_machine(config: NodeConfig) -> tuple[str, bool]:
    """Run all checks, which takes a few seconds. Return the report and whether they passed."""
    found = list(run_checks(config))
    width = max(len(finding.about) for finding in found)
    lines = [f"{f.verdict:<8} {f.about:<{width}}  {f.text}" for f in found]
    problems = sum(f.verdict is Severity.PROBLEM for f in found)
    warnings = sum(f.verdict is Severity.WARNING for f in found)
    lines.append(f"\n{_count_text(problems, 'problem')}, {_count_text(warnings, 'warning')}")
    return "\n".join(lines), not problems


def _count_text(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number or 'no'} {noun}s"


def run_checks(config: NodeConfig) -> Iterator[Finding]:
    yield _check_user()
    yield from _check_kernel()
    yield _check_cgroups()
    yield _check_clock(datetime.now(UTC), machine.is_clock_synchronised())
    yield from _check_disk(config.state_dir)
    yield _check_address(config)
    yield _check_ports(config)
    yield from _check_runtimes(config.runtime, config.state_dir)


def _check_user() -> Finding:
    if os.geteuid() == 0:
        return Finding(Severity.OK, "user", "root")
    return Finding(
        Severity.WARNING,
        "user",
        "You are not root. Run swarmd and this check as root, or allow this user to use "
        "Docker or Podman. Otherwise tasks run as plain processes, without isolation.",
    )


def _check_kernel() -> Iterator[Finding]:
    if machine.has_module("overlay"):
        yield Finding(Severity.OK, "kernel", "overlay file systems")
    else:
        yield _lacks_module("overlay", "images can't be unpacked in layers")
    if os.geteuid() != 0 or shutil.which("ip") is None:
        return
    for kind in ("veth", "bridge"):
        if machine.has_link_type(kind):
            yield Finding(Severity.OK, "kernel", f"network links of type {kind}")
        else:
            yield _lacks_module(kind, "containers can't have their own network")
    yield _check_nftables(shutil.which("nft"))


def _check_nftables(nft: str | None) -> Finding:
    if nft is not None:
        return Finding(Severity.OK, "kernel", "nftables")
    return Finding(
        Severity.WARNING,
        "kernel",
        "nft is not installed. Without it, runc containers can't reach other machines, and "
        "services can't find each other by name. Install nftables.",
    )


def _lacks_module(name: str, why: str) -> Finding:
    return Finding(
        Severity.WARNING,
        "kernel",
        f"The module {name} is missing, so {why}. Try `modprobe {name}`. If that fails, "
        "install your distribution's full kernel package.",
    )


def _check_cgroups() -> Finding:
    version, controllers = machine.cgroup_controllers()
    if not version:
        return Finding(
            Severity.WARNING,
            "cgroups",
            "Control groups are not mounted, so runc and limits for CPU and memory don't "
            "work. Run `mount -t cgroup2 none /sys/fs/cgroup`.",
        )
    missing = sorted({"cpu", "memory", "pids"} - controllers)
    if missing:
        return Finding(
            Severity.WARNING,
            "cgroups",
            f"Version {version} without {', '.join(missing)}, so these limits don't work. If "
            "memory is missing, boot with `cgroup_enable=memory`.",
        )
    return Finding(Severity.OK, "cgroups", f"version {version}, with cpu, memory and pids")


def _check_clock(now: datetime, synchronised: bool | None) -> Finding:
    installed = datetime.fromtimestamp(Path(__file__).stat().st_mtime, UTC)
    if now < installed:
        return Finding(
            Severity.PROBLEM,
            "clock",
            f"The clock is wrong ({now:%Y-%m-%d %H:%M} UTC), so certificates are not valid "
            "yet. Set it with `timedatectl set-ntp true`.",
        )
    if synchronised is None:
        return Finding(
            Severity.WARNING,
            "clock",
            "Not known whether the clock is synchronised. Check with `timedatectl`.",
        )
    if not synchronised:
        return Finding(
            Severity.WARNING,
            "clock",
            "The clock is not synchronised, and certificates need the right time. Install "
            "chrony or systemd-timesyncd.",
        )
    return Finding(Severity.OK, "clock", "synchronised")


def _check_disk(state_dir: Path) -> Iterator[Finding]:
    folder = machine.nearest_existing(state_dir)
    free = shutil.disk_usage(folder).free
    yield _check_space(folder, free)
    try:
        median_ms, slowest_ms = machine.fsync_ms(folder)
    except OSError as error:
        yield Finding(
            Severity.PROBLEM,
            "disk",
            f"Can't write to {folder}: {error.strerror}. Run this as the user that runs "
            "swarmd, or choose another --state-dir.",
        )
    else:
        yield _check_fsync(folder, median_ms, slowest_ms)


def _check_space(folder: Path, free: int) -> Finding:
    text = f"{free / _GIB:.1f} GiB free in {folder}"
    if free < _SPACE_LEAST:
        return Finding(
            Severity.PROBLEM,
            "space",
            f"{text}. That is too little for a manager. Free some space, or choose another "
            "--state-dir.",
        )
    if free < _SPACE_COMFORTABLE:
        return Finding(Severity.WARNING, "space", f"{text}. That is enough for only a few images.")
    return Finding(Severity.OK, "space", text)


def _check_fsync(folder: Path, median_ms: float, slowest_ms: float) -> Finding:
    text = f"fsync in {folder} takes {median_ms:.1f} ms, and at most {slowest_ms:.1f} ms"
    if median_ms > _FSYNC_TOO_SLOW_MS:
        return Finding(
            Severity.PROBLEM,
            "disk",
            f"{text}. That is too slow for a manager. Choose a local disk with --state-dir, "
            "or use this node as a worker.",
        )
    if median_ms > _FSYNC_SLOW_MS:
        return Finding(
            Severity.WARNING,
            "disk",
            f"{text}. Every change to the cluster takes at least that long. An SSD takes 1 ms.",
        )
    return Finding(Severity.OK, "disk", text)


def _check_address(config: NodeConfig) -> Finding:
    try:
        addresses = resolve_addresses(config.listen_addr, config.advertise_addr)
    except AddressError as error:
        return Finding(Severity.PROBLEM, "address", str(error))
    if addresses.advertise_host.startswith("127."):
        return Finding(
            Severity.WARNING,
            "address",
            f"Other nodes can't reach {addresses.advertise_host}. Choose another address "
            "with --advertise-addr.",
        )
    return Finding(Severity.OK, "address", f"other nodes use {addresses.advertise_host}")


def _check_ports(config: NodeConfig) -> Finding:
    if is_listening(config.socket):
        return Finding(Severity.OK, "ports", f"swarmd is already running, on {config.socket}")
    try:
        addresses = resolve_addresses(config.listen_addr, config.advertise_addr)
        check_ports_free(addresses)
    except AddressError:
        return Finding(
            Severity.WARNING, "ports", "Not checked, because there is a problem with the address."
        )
    except ListenError as error:
        return Finding(Severity.PROBLEM, "ports", f"{error} Workers don't need these ports.")
    ports = f"{addresses.join_port} and {addresses.node_port}"
    return Finding(
        Severity.OK, "ports", f"{ports} are free. On a manager, open them in the firewall."
    )


def _check_runtimes(wanted: str, state_dir: Path) -> Iterator[Finding]:
    """Run a test container with each runtime, in the state folder if possible."""
    folder = state_dir if os.access(state_dir, os.W_OK) else None
    works: list[str] = []
    for name in AUTO if wanted == "auto" else (wanted,):
        version, reason = asyncio.run(_probe_runtime(name, folder))
        if reason:
            yield Finding(Severity.OK, "runtime", f"{name} is not available: {reason}")
        else:
            works.append(name)
            text = f"{name} works{f', {version}' if version else ''}"
            yield Finding(Severity.OK, "runtime", text)
    if not works:
        yield Finding(
            Severity.PROBLEM,
            "runtime",
            f"No runtime works that --runtime {wanted} allows. Install Docker, Podman or runc.",
        )
    elif works == ["process"]:
        yield Finding(
            Severity.WARNING,
            "runtime",
            "Tasks would run as plain processes, without isolation. Install Docker, Podman "
            "or runc.",
        )


async def _probe_runtime(name: str, place: Path | None) -> tuple[str, str]:
    """Return the runtime's version and an error message, which is empty if the runtime works."""
    with tempfile.TemporaryDirectory(
        prefix="swarm-check-", dir=place, ignore_cleanup_errors=True
    ) as folder:
        identity = Identity(f"check{os.getpid()}", f"check{os.getpid()}")
        try:
            choice = await choose_runtime(name, RuntimeConfig(Path(folder), identity))
        except RuntimeFailed as error:
            return "", str(error).removeprefix("no runtime works on this node: ").removeprefix(
                f"{name}: "
            )
        try:
            return choice.version, ""
        finally:
            await choice.runtime.close()
