"""Builds an OCI runtime configuration (config.json) from a task and its image.

The default capabilities, masked paths, mounts and devices match Docker's.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from swarm import api
from swarm.model.nodes.host_access import DEFAULT_CAPABILITIES
from swarm.model.volumes import format_tmpfs_options
from swarm.worker.drivers.oci import seccomp
from swarm.worker.drivers.oci.devices import DeviceEdits
from swarm.worker.drivers.oci.user import ContainerUser
from swarm.worker.drivers.oom_score import oom_score_of
from swarm.worker.runtime.driver import RuntimeRefused, TaskRun, merge_env
from swarm.worker.runtime.mounts import is_in_dev

DEFAULT_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
CPU_PERIOD_US = 100_000
# These sysctls let non-root users in a container bind ports below 1024 and use ping.
DEFAULT_SYSCTLS = {"net.ipv4.ip_unprivileged_port_start": "0"}
PINGS = {"net.ipv4.ping_group_range": "0 2147483647"}
# Each capability's index is its bit number in linux/capability.h.
ALL_CAPABILITIES = (
    "CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID",
    "SETPCAP", "LINUX_IMMUTABLE", "NET_BIND_SERVICE", "NET_BROADCAST", "NET_ADMIN", "NET_RAW",
    "IPC_LOCK", "IPC_OWNER", "SYS_MODULE", "SYS_RAWIO", "SYS_CHROOT", "SYS_PTRACE", "SYS_PACCT",
    "SYS_ADMIN", "SYS_BOOT", "SYS_NICE", "SYS_RESOURCE", "SYS_TIME", "SYS_TTY_CONFIG", "MKNOD",
    "LEASE", "AUDIT_WRITE", "AUDIT_CONTROL", "SETFCAP", "MAC_OVERRIDE", "MAC_ADMIN", "SYSLOG",
    "WAKE_ALARM", "BLOCK_SUSPEND", "AUDIT_READ", "PERFMON", "BPF", "CHECKPOINT_RESTORE",
)  # fmt: skip
MASKED_PATHS = (
    "/proc/asound", "/proc/acpi", "/proc/interrupts", "/proc/kcore", "/proc/keys",
    "/proc/latency_stats", "/proc/timer_list", "/proc/timer_stats", "/proc/sched_debug",
    "/proc/scsi", "/sys/firmware", "/sys/devices/virtual/powercap",
)  # fmt: skip
READ_ONLY_PATHS = ("/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger")

# Every container gets these mounts, given as in fstab(5): source, target, type and options.
STANDARD_MOUNTS = (
    ("proc", "/proc", "proc", "nosuid,noexec,nodev"),
    ("tmpfs", "/dev", "tmpfs", "nosuid,strictatime,mode=755,size=65536k"),
    ("devpts", "/dev/pts", "devpts", "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5"),
    ("sysfs", "/sys", "sysfs", "nosuid,noexec,nodev,ro"),
    ("cgroup", "/sys/fs/cgroup", "cgroup", "ro,nosuid,noexec,nodev"),
    ("mqueue", "/dev/mqueue", "mqueue", "nosuid,noexec,nodev"),
    ("shm", "/dev/shm", "tmpfs", "nosuid,noexec,nodev,mode=1777,size=65536k"),  # noqa: S108
)


@dataclass(frozen=True, slots=True)
class BindMount:
    """A host path that is mounted into the container."""

    source: str
    target: str
    read_only: bool = False
    propagation: str = "rprivate"


@dataclass(frozen=True, slots=True)
class HostSetup:
    """The host paths and kernel features that a container's configuration depends on."""

    rootfs: str
    cgroup: str
    # The path of the container's network namespace, or "" to use the host's network.
    netns: str
    hostname: str
    binds: Sequence[BindMount]
    # The capabilities that swarmd has, and can therefore grant to a container.
    capabilities: Collection[str] = ALL_CAPABILITIES
    # True if this machine's cgroups can limit swap.
    limits_swap: bool = False
    # The process limit of a container that sets none. The value 0 means no limit.
    default_pids_limit: int = 0
    # True if this machine uses cgroup v2.
    unified: bool = False
    # True if every group ID is usable. A user namespace maps only some of them.
    all_groups: bool = False
    # The sources of the binds that the kernel can make read-only with all mounts below them.
    recursive_sources: Collection[str] = ()
    # More paths to mask, which only some machines have.
    masked_paths: Sequence[str] = ()
    # The OCI runtime that reads the configuration.
    program: str = "runc"
    devices: DeviceEdits = field(default_factory=DeviceEdits)
    # If this is True, a hook checks that /dev isn't a link. That takes a few milliseconds.
    dev_may_be_link: bool = True
    # The AppArmor profile of a container that names none. It is "" on a machine without AppArmor.
    default_apparmor_profile: str = ""


def runtime_config(
    run: TaskRun, image: Mapping[str, Any], user: ContainerUser, host: HostSetup
) -> dict[str, Any]:
    """Return the contents of a container's config.json.

    `image` is the "config" object of the image's configuration.
    """
    container, devices = run.container, host.devices
    capabilities = _resolve_capabilities(run, host.capabilities)
    hooks = dict(devices.hooks)
    if host.dev_may_be_link:
        hooks["createContainer"] = [_check_dev(host.rootfs), *hooks.get("createContainer", ())]
    image = {**image, "Env": [*(image.get("Env") or ()), *devices.env]}
    process = _process_config(run, image, user, capabilities)
    # crun fails on an empty name if the machine has no AppArmor.
    if profile := _choose_apparmor_profile(container, host.default_apparmor_profile):
        process["apparmorProfile"] = profile
    return {
        "ociVersion": "1.0.2",
        "process": process,
        "root": {"path": host.rootfs, "readonly": run.container.read_only},
        "hostname": host.hostname,
        "mounts": _mounts_config(run, host) + devices.mounts,
        "hooks": hooks,
        "linux": {
            "cgroupsPath": host.cgroup,
            "rootfsPropagation": _rootfs_propagation(host.binds),
            "namespaces": [
                *([] if container.host_pid else [{"type": "pid"}]),
                *([] if container.host_ipc else [{"type": "ipc"}]),
                {"type": "uts"},
                {"type": "mount"},
                *([{"type": "network", "path": host.netns}] if host.netns else []),
                # Like Docker, use a cgroup namespace so that /sys/fs/cgroup shows the container's
                # own limits.
                *([{"type": "cgroup"}] if host.unified else []),
            ],
            "devices": list(devices.node_by_path.values()),
            "resources": _resources_config(run, host),
            "sysctl": {
                **(DEFAULT_SYSCTLS if host.netns else {}),
                **(PINGS if host.netns and host.all_groups else {}),
                **run.container.sysctls,
            },
            "maskedPaths": [] if container.privileged else [*MASKED_PATHS, *host.masked_paths],
            "readonlyPaths": [] if container.privileged else list(READ_ONLY_PATHS),
            "seccomp": _seccomp_config(container, capabilities, host.program),
        },
    }


def main_command(run: TaskRun, image: Mapping[str, Any]) -> list[str]:
    """Combine ENTRYPOINT and CMD. As in Docker, overriding ENTRYPOINT discards the image's CMD."""
    if run.container.command:
        return [*run.container.command, *run.container.args]
    return [*(image.get("Entrypoint") or ()), *(run.container.args or image.get("Cmd") or ())]


def command_line(run: TaskRun, image: Mapping[str, Any]) -> list[str]:
    """Return the argv of the container's main process, prefixed with docker-init if enabled.

    Raise RuntimeRefused if neither the image nor the service specifies a command.
    """
    argv = main_command(run, image)
    if not argv:
        raise RuntimeRefused(
            f'Image "{run.container.image}" has no command. Add a command to the service.',
            "command",
        )
    return ["/sbin/docker-init", "--", *argv] if run.container.init else argv


def container_env(run: TaskRun, image: Mapping[str, Any], hostname: str, home: str) -> list[str]:
    """Merge Docker's default environment with the image's and then the task's."""
    first = [DEFAULT_PATH, f"HOSTNAME={hostname}", *(["TERM=xterm"] if run.container.tty else [])]
    merged = merge_env([*first, *(image.get("Env") or ())], run.container.env)
    merged.setdefault("HOME", home)
    return [f"{name}={value}" for name, value in merged.items()]


def _process_config(
    run: TaskRun, image: Mapping[str, Any], user: ContainerUser, capabilities: list[str]
) -> dict[str, Any]:
    return {
        **user_config(user, capabilities),
        "terminal": run.container.tty,
        "args": command_line(run, image),
        "env": container_env(run, image, run.hostname, user.home),
        "cwd": run.container.dir or image.get("WorkingDir") or "/",
        "rlimits": [
            {
                "type": f"RLIMIT_{limit.name.upper()}",
                "soft": _rlimit_value(limit.soft),
                "hard": _rlimit_value(limit.hard),
            }
            for limit in run.container.ulimits
        ],
        "oomScoreAdj": oom_score_of(run),
        "noNewPrivileges": run.container.privileges.no_new_privileges,
    }


def _choose_apparmor_profile(container: api.ContainerSpec, default: str) -> str:
    """Return the name of a container's profile, or "" for none. Docker has the same rules."""
    if named := container.privileges.apparmor_profile:
        # Compose files name Docker's profile, which a machine without Docker lacks.
        return default if named == "docker-default" else named
    is_unconfined = container.privileged or container.privileges.apparmor_mode == "disabled"
    return "" if is_unconfined else default


def user_config(user: ContainerUser, capabilities: list[str]) -> dict[str, Any]:
    """Return the user and capability fields of an OCI process configuration."""
    return {
        # List the primary group as a supplementary group too. Otherwise a setgid program could drop
        # it and bypass restrictions on that group (CVE-2022-36109).
        "user": {"uid": user.uid, "gid": user.gid, "additionalGids": [user.gid, *user.groups]},
        # None is inheritable or ambient, so a user other than root keeps only the capabilities that
        # the program's file has. As in Docker 28, this also works with no-new-privileges.
        "capabilities": dict.fromkeys(("bounding", "effective", "permitted"), capabilities),
    }


def _rlimit_value(value: int) -> int:
    return value if value >= 0 else 2**64 - 1


def capabilities_of(status: str) -> list[str]:
    """Parse a process's permitted capabilities from the text of /proc/PID/status."""
    permitted = next(line for line in status.splitlines() if line.startswith("CapPrm:"))
    bits = int(permitted.split()[1], 16)
    return [name for number, name in enumerate(ALL_CAPABILITIES) if bits >> number & 1]


def _resolve_capabilities(run: TaskRun, ours: Collection[str]) -> list[str]:
    def parse_names(listed: Sequence[str], field: str) -> list[str]:
        bare = [name.upper().removeprefix("CAP_") for name in listed]
        for name in bare:
            if name != "ALL" and name not in ALL_CAPABILITIES:
                raise RuntimeRefused(f'Unknown capability "{name}".', field)
        return bare

    if run.container.privileged:
        return sorted(f"CAP_{name}" for name in ours)
    added, dropped = (
        parse_names(run.container.capability_add, "cap_add"),
        parse_names(run.container.capability_drop, "cap_drop"),
    )
    for name in added:
        if name != "ALL" and name not in ours:
            raise RuntimeRefused(
                f"The capability {name} is not available, because swarmd itself runs without "
                "it on this node. Add it to CapabilityBoundingSet in swarmd's unit, or to the "
                "container in which swarmd runs.",
                "cap_add",
            )
    held = set(ours if "ALL" in added else DEFAULT_CAPABILITIES)
    held -= held if "ALL" in dropped else set(dropped)
    held |= set(added) - {"ALL"}
    return sorted(f"CAP_{name}" for name in held)


def _resources_config(run: TaskRun, host: HostSetup) -> dict[str, Any]:
    limits = run.resources.limits
    resources: dict[str, Any] = {
        "devices": [{"allow": False, "access": "rwm"}, *host.devices.cgroup_rules]
    }
    memory = {"limit": limits.memory_bytes, "reservation": run.resources.reservations.memory_bytes}
    memory = {key: value for key, value in memory.items() if value}
    if run.memory_and_swap_bytes is not None:
        memory["swap"] = run.memory_and_swap_bytes
    elif limits.memory_bytes and host.limits_swap:
        # Like Docker, allow as much swap as memory. With unlimited swap, a container over its
        # memory limit would never be killed.
        memory["swap"] = 2 * limits.memory_bytes
    # cgroup v2 has no swappiness, and crun fails if it is set.
    if run.resources.HasField("memory_swappiness") and not host.unified:
        memory["swappiness"] = run.resources.memory_swappiness
    if memory:
        resources["memory"] = memory
    if limits.nano_cpus:
        quota = limits.nano_cpus * CPU_PERIOD_US // 1_000_000_000
        resources["cpu"] = {"quota": max(quota, 1000), "period": CPU_PERIOD_US}
    if run.resources.cpuset:
        resources.setdefault("cpu", {})["cpus"] = run.resources.cpuset
    if pids_limit := run.resources.pids_limit or host.default_pids_limit:
        resources["pids"] = {"limit": pids_limit}
    return resources


def _mounts_config(run: TaskRun, host: HostSetup) -> list[dict[str, Any]]:
    mounts: list[tuple[str, str, str, str]] = []
    for bind in host.binds:
        options = f"rbind,{bind.propagation},{'ro' if bind.read_only else 'rw'}"
        if bind.read_only and bind.source in host.recursive_sources:
            options += ",rro"
        mounts.append((bind.source, bind.target, "bind", options))
    mounts += [
        ("tmpfs", mount.target, "tmpfs", format_tmpfs_options(mount))
        for mount in run.container.mounts
        if mount.type == api.MOUNT_TYPE_TMPFS
    ]
    # Sort mounts by depth, so that parent directories are mounted before their children.
    mounts.sort(key=lambda mount: mount[1].rstrip("/").count("/"))
    mounts = [*_standard_mounts(run.container), *mounts]
    # An image can link any target to /dev. runc would then open the volume's "null" as the task's
    # output, and that can be a link to a setting of the kernel. So /dev covers all other mounts.
    mounts.sort(key=lambda mount: is_in_dev(mount[1]))
    return [
        {"destination": target, "type": kind, "source": source, "options": options.split(",")}
        for source, target, kind, options in mounts
    ]


def _check_dev(rootfs: str) -> dict[str, Any]:
    """Return a hook that fails if /dev is a link, which could lead past our mount.

    Only a hook can tell, because a volume can cover the whole root.
    """
    script = '[ ! -L "$0/dev" ] || { echo "The image\'s /dev must not be a link." >&2; exit 1; }'
    return {"path": "/bin/sh", "args": ["sh", "-c", script, rootfs]}


def _rootfs_propagation(binds: Sequence[BindMount]) -> str:
    """Return the propagation that the rootfs needs, so that its binds can have theirs."""
    kinds = {bind.propagation.removeprefix("r") for bind in binds}
    return "shared" if "shared" in kinds else "rslave" if "slave" in kinds else ""


def _standard_mounts(container: api.ContainerSpec) -> Iterator[tuple[str, str, str, str]]:
    for source, target, kind, options in STANDARD_MOUNTS:
        if container.host_ipc and source == "shm":
            yield target, target, "bind", "rbind,rprivate,rw"
        elif container.privileged and kind in ("sysfs", "cgroup"):
            yield source, target, kind, "nosuid,noexec,nodev,rw"
        else:
            yield source, target, kind, options


def _seccomp_config(
    container: api.ContainerSpec, capabilities: Collection[str], program: str
) -> dict[str, Any] | None:
    if container.privileges.seccomp_mode == "custom":
        return seccomp.convert_profile(container.privileges.seccomp_profile, capabilities)
    if container.privileged or container.privileges.seccomp_mode == "unconfined":
        return None
    return seccomp.default_profile(capabilities, program)
