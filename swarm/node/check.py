"""The `swarmd check` command, which tests whether this machine can be a node.

Each finding says what is wrong and how to fix it. A warning means that a feature is limited. A
problem means that swarmd can't work.
"""

import asyncio
import ctypes
import os
import platform
import shutil
import statistics
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from functools import partial
from pathlib import Path

from swarm.host.sockets.unix_path import is_listening
from swarm.model.calls.rejections import FOREIGN_MACHINE
from swarm.model.networks.networks import agent_port
from swarm.model.nodes.runtimes import AUTOMATIC_DRIVERS
from swarm.node.addresses import resolve_addresses
from swarm.node.config import NodeConfig
from swarm.node.errors import AddressError, ListenError, StateError, StateFormatError
from swarm.node.listeners import check_ports_free, listen_on
from swarm.node.own_machine import OwnMachine, read_hardware
from swarm.node.runc_escapes import warn_of_escapes
from swarm.node.state import StateFolder
from swarm.node.state_format import check_format
from swarm.worker.builds.sandbox import list_missing_programs, try_sandbox
from swarm.worker.drivers.oci.runtime import PROGRAMS as OCI_PROGRAMS
from swarm.worker.drivers.select import ProbeFailed, choose_runtime, driver_class, find_kept_runtime
from swarm.worker.network.kernel.namespace import CURRENT, Namespace
from swarm.worker.network.kernel.netlink import Netlink
from swarm.worker.network.kernel.wireguard import try_wireguard
from swarm.worker.runtime import apparmor
from swarm.worker.runtime.driver import Identity, RuntimeConfig, RuntimeFailed
from swarm.worker.volumes.copying.passes import RSYNC_FLAGS
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.pool.pool import Pool
from swarm.worker.volumes.programs import PACKAGE_BY_PROGRAM, locate_program
from swarm.worker.volumes.sandbox import Sandbox

_GIB = 1 << 30
_SPACE_LEAST, _SPACE_COMFORTABLE = _GIB // 2, 4 * _GIB
# A vote must be synced to disk, so elections fail if fsync takes nearly as long as the election
# timeout (0.7 s).
_FSYNC_SLOW_MS, _FSYNC_TOO_SLOW_MS = 10.0, 300.0
_STA_UNSYNC = 0x40  # the "clock unsynchronized" flag of adjtimex(2)
_STATUS_OFFSET = 40  # offset of `status` in struct timex on 64-bit Linux
_TIMEX_BYTES = 256  # larger than sizeof(struct timex)
_FSYNCS = 30
_RECORD_BYTES = 4096
_DATABASE_USER = 999  # PostgreSQL's image has this user.
_SELINUX_UNSUPPORTED = (
    "SELinux is enforcing, which swarm doesn't support. It labels no files, so containers may be "
    "unable to read their secrets and volumes. Use a system with AppArmor, or run `setenforce 0` "
    "and set SELINUX=permissive in /etc/selinux/config."
)


class Severity(StrEnum):
    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


@dataclass(frozen=True, slots=True)
class Finding:
    severity: Severity
    about: str
    text: str


_ok = partial(Finding, Severity.OK)
_warning = partial(Finding, Severity.WARNING)
_problem = partial(Finding, Severity.PROBLEM)


def check_machine(config: NodeConfig) -> tuple[str, bool]:
    """Run all checks, which takes a few seconds. Return the report and whether they passed."""
    found = list(run_checks(config))
    width = max(len(finding.about) for finding in found)
    lines = [f"{f.severity:<8} {f.about:<{width}}  {f.text}" for f in found]
    problems = sum(f.severity is Severity.PROBLEM for f in found)
    warnings = sum(f.severity is Severity.WARNING for f in found)
    lines.append(f"\n{_count_text(problems, 'problem')}, {_count_text(warnings, 'warning')}")
    return "\n".join(lines), not problems


def _count_text(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number or 'no'} {noun}s"


def run_checks(config: NodeConfig) -> Iterator[Finding]:
    try:
        with suppress(PermissionError):  # The check of the disk reports this.
            check_format(config.state_dir)
    except StateFormatError as error:
        yield _problem("state", str(error))
        return  # The other checks would write to the state folder.
    yield _check_user()
    yield from _check_kernel()
    yield _check_cgroups()
    yield _check_clock(datetime.now(UTC), is_clock_synchronised())
    yield from _check_disk(config.state_dir)
    yield from check_hardware(config)
    yield _check_address(config)
    yield _check_ports(config)
    yield from _check_runtimes(config.runtime, config.state_dir)
    if (runc := shutil.which("runc")) and (escapes := warn_of_escapes(Path(runc))):
        yield _warning("runc", escapes)
    if is_selinux_enforcing():
        yield _warning("SELinux", _SELINUX_UNSUPPORTED)
    if os.geteuid() == 0:
        if apparmor.is_enabled():
            yield check_apparmor()
        yield check_wireguard()
        yield check_volume_programs()
        yield check_pool(config)


def _check_user() -> Finding:
    if os.geteuid() == 0:
        return _ok("user", "root")
    return _warning(
        "user",
        "You are not root. Run swarmd and this check as root, or allow this user to use "
        "Docker or Podman. Otherwise this node can't run containers.",
    )


def _check_kernel() -> Iterator[Finding]:
    if has_module("overlay"):
        yield _ok("kernel", "overlay file systems")
    else:
        yield _lacks_module("overlay", "images can't be unpacked in layers")
    if os.geteuid() != 0:
        return
    for kind in ("veth", "bridge", "vxlan"):
        if has_link_type(kind):
            yield _ok("kernel", f"network links of type {kind}")
        else:
            yield _lacks_module(kind, "containers can't have their own network")
    yield _check_nftables(shutil.which("nft"))


def _check_nftables(nft: str | None) -> Finding:
    if nft is not None:
        return _ok("kernel", "nftables")
    return _warning(
        "kernel",
        "nft is not installed, so this node can't run tasks that need a network. Install nftables.",
    )


def _lacks_module(name: str, why: str) -> Finding:
    return _warning(
        "kernel",
        f"The module {name} is missing, so {why}. Try `modprobe {name}`. If that fails, "
        "install your distribution's full kernel package.",
    )


def _check_cgroups() -> Finding:
    version, controllers = cgroup_controllers()
    if not version:
        return _warning(
            "cgroups",
            "Control groups are not mounted, so runc and limits for CPU and memory don't "
            "work. Run `mount -t cgroup2 none /sys/fs/cgroup`.",
        )
    missing = sorted({"cpu", "memory", "pids"} - controllers)
    if missing:
        return _warning(
            "cgroups",
            f"Version {version} without {', '.join(missing)}, so these limits don't work. If "
            "memory is missing, boot with `cgroup_enable=memory`.",
        )
    return _ok("cgroups", f"version {version}, with cpu, memory and pids")


def _check_clock(now: datetime, synchronised: bool | None) -> Finding:
    installed = datetime.fromtimestamp(Path(__file__).stat().st_mtime, UTC)
    if now < installed:
        return _problem(
            "clock",
            f"The clock is wrong ({now:%Y-%m-%d %H:%M} UTC), so certificates are not valid "
            "yet. Set it with `timedatectl set-ntp true`.",
        )
    if synchronised is None:
        return _warning(
            "clock", "Not known whether the clock is synchronised. Check with `timedatectl`."
        )
    if not synchronised:
        return _warning(
            "clock",
            "The clock is not synchronised, and certificates need the right time. Install "
            "chrony or systemd-timesyncd.",
        )
    return _ok("clock", "synchronised")


def _check_disk(state_dir: Path) -> Iterator[Finding]:
    folder = nearest_existing(state_dir)
    free = shutil.disk_usage(folder).free
    yield _check_space(folder, free)
    try:
        median_ms, slowest_ms = fsync_ms(folder)
    except OSError as error:
        yield _problem(
            "disk",
            f"Can't write to {folder}: {error.strerror}. Run this as the user that runs "
            "swarmd, or choose another --state-dir.",
        )
    else:
        yield _check_fsync(folder, median_ms, slowest_ms)


def _check_space(folder: Path, free: int) -> Finding:
    text = f"{free / _GIB:.1f} GiB free in {folder}"
    if free < _SPACE_LEAST:
        return _problem(
            "space",
            f"{text}. That is too little for a manager. Free some space, or choose another "
            "--state-dir.",
        )
    if free < _SPACE_COMFORTABLE:
        return _warning("space", f"{text}. That is enough for only a few images.")
    return _ok("space", text)


def _check_fsync(folder: Path, median_ms: float, slowest_ms: float) -> Finding:
    text = f"fsync in {folder} takes {median_ms:.1f} ms, and at most {slowest_ms:.1f} ms"
    if median_ms > _FSYNC_TOO_SLOW_MS:
        return _problem(
            "disk",
            f"{text}. That is too slow for a manager. Choose a local disk with --state-dir, "
            "or use this node as a worker.",
        )
    if median_ms > _FSYNC_SLOW_MS:
        return _warning(
            "disk",
            f"{text}. Every change to the cluster takes at least that long. An SSD takes 1 ms.",
        )
    return _ok("disk", text)


def check_hardware(config: NodeConfig) -> Iterator[Finding]:
    with suppress(StateError):  # Only root can read the state.
        is_node = StateFolder(config.state_dir).load().node_id
        if is_node and not OwnMachine(config).owns_node(read_hardware(config)):
            yield _problem("hardware", FOREIGN_MACHINE)


def _check_address(config: NodeConfig) -> Finding:
    try:
        addresses = resolve_addresses(config.listen_addr, config.advertise_addr)
    except AddressError as error:
        return _problem("address", str(error))
    if addresses.advertise_host.startswith("127."):
        return _warning(
            "address",
            f"Other nodes can't reach {addresses.advertise_host}. Choose another address "
            "with --advertise-addr.",
        )
    return _ok("address", f"other nodes use {addresses.advertise_host}")


def _check_ports(config: NodeConfig) -> Finding:
    if is_listening(config.socket):
        return _ok("ports", f"swarmd is already running, on {config.socket}")
    try:
        addresses = resolve_addresses(config.listen_addr, config.advertise_addr)
        check_ports_free(addresses)
    except AddressError:
        return _warning("ports", "Not checked, because there is a problem with the address.")
    except ListenError as error:
        return _problem("ports", f"{error} Workers don't need these ports.")
    port, others = agent_port(addresses.join_port), f"{addresses.join_port}, {addresses.node_port}"
    try:
        listen_on(addresses.listen_host, port).close()
    except (ListenError, OverflowError) as error:
        return _warning("ports", f"{error} Otherwise other nodes must reach a random port.")
    advice = f"Open {port} in the firewall, and all three on a manager."
    return _ok("ports", f"{others} and {port} are free. {advice}")


def _check_runtimes(wanted: str, state_dir: Path) -> Iterator[Finding]:
    """Run a test container with each runtime that the node may use.

    The test uses the state folder for its files if that folder is writable.
    """
    folder = state_dir if os.access(state_dir, os.W_OK) else None
    if folder and wanted == "auto":
        wanted = find_kept_runtime(StateFolder(folder).worker / "runtime") or wanted
    works: list[str] = []
    for name in AUTOMATIC_DRIVERS if wanted == "auto" else (wanted,):
        version, warning, reason = asyncio.run(_probe_runtime(name, folder))
        if reason:
            yield _ok("runtime", f"{name} is not available: {reason}")
        else:
            works.append(name)
            text = f"{name} works{f', {version}' if version else ''}"
            yield _warning("runtime", f"{text}. {warning}") if warning else _ok("runtime", text)
    if not works:
        yield _problem(
            "runtime",
            f"No runtime works that --runtime {wanted} allows. Install Docker, Podman or runc.",
        )
    elif not any(driver_class(name).capabilities.runs_containers for name in works):
        yield _warning(
            "runtime",
            "This node can't run containers. Install Docker, Podman or runc.",
        )
    elif not driver_class(works[0]).capabilities.has_engine:
        yield check_build_programs(next(filter(shutil.which, OCI_PROGRAMS), "runc"))


def check_build_programs(oci_program: str) -> Finding:
    if missing := list_missing_programs(oci_program):
        return _warning(
            "builds",
            f"This node can't build images, because it lacks {', '.join(missing)}. Run "
            "deploy/install.sh again, which installs Docker's programs but doesn't start Docker.",
        )
    with tempfile.TemporaryDirectory(prefix="swarm-check-") as folder:
        if reason := asyncio.run(try_sandbox(Path(folder), oci_program)):
            return _warning(
                "builds", f"This node can't build images, because its sandbox fails: {reason}"
            )
    return _ok("builds", f"dockerd and containerd start in a sandbox of {oci_program}")


async def _probe_runtime(name: str, place: Path | None) -> tuple[str, str, str]:
    """Return the runtime's version, a warning about it, and an error if it doesn't work."""
    with tempfile.TemporaryDirectory(
        prefix="swarm-check-", dir=place, ignore_cleanup_errors=True
    ) as folder:
        identity = Identity(f"check{os.getpid()}", f"check{os.getpid()}")
        try:
            choice = await choose_runtime(name, RuntimeConfig(Path(folder), identity))
        except RuntimeFailed as error:
            return "", "", error.reason if isinstance(error, ProbeFailed) else str(error)
        try:
            return choice.version, choice.runtime.warn_of_version(), ""
        finally:
            await choice.runtime.close()


def check_volume_programs() -> Finding:
    limit = "This node can't do all backups, restores and moves of volumes."
    if missing := [name for name in PACKAGE_BY_PROGRAM if not locate_program(name)]:
        packages = " ".join(PACKAGE_BY_PROGRAM[name] for name in missing)
        return _warning(
            "volumes", f"{limit} It lacks {', '.join(missing)}. Run `apt-get install {packages}`."
        )
    try:
        asyncio.run(_try_volume_programs())
    except (StepFailed, OSError) as error:
        return _warning("volumes", f"{limit} {error}")
    return _ok("volumes", "the programs for backups and moves work in their sandbox")


async def _try_volume_programs() -> None:
    """Copy a folder that only a database's user can read. Raise StepFailed with the reason."""
    with tempfile.TemporaryDirectory(prefix="swarm-check-") as folder:
        (data := Path(folder, "data")).mkdir(mode=0o700)
        (data / "row").touch(mode=0o600)
        os.chown(data, _DATABASE_USER, _DATABASE_USER)
        sandbox = Sandbox(writable={"/.swarm": Path(folder)})
        copy = ["rsync", *RSYNC_FLAGS, "/.swarm/data/", "/.swarm/copy/"]
        for command in (copy, ["restic", "version"]):
            exit_code, errors = await sandbox.run(command)
            if exit_code:
                raise StepFailed(f"{command[0]} fails in its sandbox: {errors[0]}")


def check_wireguard() -> Finding:
    try:
        try_wireguard()
    except OSError as error:
        return _warning("wireguard", f"This node can't have networks: {error}.")
    return _ok("wireguard", "a tunnel to other machines can be set up")


def check_apparmor() -> Finding:
    try:
        apparmor.load_profiles()
    except OSError as error:
        return _warning("AppArmor", f"Containers and sandboxes get no profile, because {error}.")
    return _ok("AppArmor", "the profiles for containers and sandboxes are loaded")


def is_selinux_enforcing(root: Path = Path("/")) -> bool:
    try:
        return (root / "sys/fs/selinux/enforce").read_text().strip() == "1"
    except OSError:
        return False


def check_pool(config: NodeConfig) -> Finding:
    pool = Pool(StateFolder(config.state_dir).generations, config.pool_free_bytes)
    if not config.pool_free_bytes:
        return _ok("standby", "off, because the setting pool-free-bytes is 0")
    if lacks := pool.describe_support().lacks:
        return _warning("standby", f"Data on this node can't have a standby, because {lacks}.")
    return _ok("standby", "data on this node can have a standby")


def has_module(name: str, root: Path = Path("/")) -> bool:
    """Return True if the kernel module is loaded, built in, or available for loading."""
    if (root / "sys/module" / name).exists():
        return True
    if name in _file_systems(root):
        return True
    modules = root / "lib/modules" / platform.release()
    wanted = {f"{name}.ko", *(f"{name}.ko.{packed}" for packed in ("xz", "zst", "gz"))}
    for index in ("modules.builtin", "modules.dep"):
        try:
            lines = (modules / index).read_text().splitlines()
        except OSError:
            continue
        if any(line.partition(":")[0].rpartition("/")[2] in wanted for line in lines):
            return True
    return False


def _file_systems(root: Path) -> set[str]:
    try:
        return {line.split()[-1] for line in (root / "proc/filesystems").read_text().splitlines()}
    except OSError:
        return set()


def has_link_type(kind: str) -> bool:
    """Return True if the kernel can create network links of this type. This needs root."""
    with closing(Namespace(CURRENT)) as machine, closing(Netlink(machine)) as netlink:
        return netlink.supports_kind(kind)


def cgroup_controllers(root: Path = Path("/sys/fs/cgroup")) -> tuple[int, set[str]]:
    """Return the cgroup version (0 if none is mounted) and the available controllers."""
    try:
        return 2, set((root / "cgroup.controllers").read_text().split())
    except OSError:
        pass
    try:
        found = {name for entry in root.iterdir() for name in entry.name.split(",")}
    except OSError:
        return 0, set()
    return (1, found) if found else (0, set())


def is_clock_synchronised() -> bool | None:
    """Return whether NTP has synchronised the kernel's clock, or None if that is unknown."""
    buffer = ctypes.create_string_buffer(_TIMEX_BYTES)
    try:
        state = ctypes.CDLL(None).adjtimex(buffer)
    except (OSError, AttributeError):
        return None
    if state < 0:
        return None
    status = int.from_bytes(buffer.raw[_STATUS_OFFSET : _STATUS_OFFSET + 4], "little")
    return not status & _STA_UNSYNC


def fsync_ms(folder: Path) -> tuple[float, float]:
    """Return the median and maximum time of small synced writes, in milliseconds."""
    times: list[float] = []
    with tempfile.TemporaryFile(dir=folder) as file:
        for _ in range(_FSYNCS):
            file.write(os.urandom(_RECORD_BYTES))
            file.flush()
            began = time.perf_counter()
            os.fdatasync(file.fileno())
            times.append((time.perf_counter() - began) * 1000)
    return statistics.median(times), max(times)


def nearest_existing(path: Path) -> Path:
    return next(folder for folder in (path, *path.parents) if folder.exists())
