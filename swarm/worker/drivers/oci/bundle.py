"""Creates a container's OCI bundle: root file system, /etc files, volumes and config.json."""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any

from swarm import api
from swarm.model.networks.networks import HOST_GATEWAY
from swarm.model.quoting import quote_word
from swarm.model.volumes import clean_path
from swarm.worker.drivers.oci import cgroup, user
from swarm.worker.drivers.oci.container import (
    BindMount,
    HostSetup,
    capabilities_of,
    command_line,
    runtime_config,
)
from swarm.worker.drivers.oci.devices import find_devices
from swarm.worker.drivers.oci.network import ContainerNetwork
from swarm.worker.drivers.oci.rootfs_store import RootfsStore
from swarm.worker.drivers.oci.volume_folders import make_volume
from swarm.worker.drivers.oci.volume_mounts import VolumeMounts, check_options
from swarm.worker.drivers.task_files import MountedFile
from swarm.worker.runtime import apparmor
from swarm.worker.runtime.builtin_images.demo import is_static
from swarm.worker.runtime.driver import LOOPBACK, RuntimeRefused, TaskRun
from swarm.worker.runtime.measured import is_unified
from swarm.worker.runtime.mounts import find_host_mount, make_volume_folders
from swarm.worker.runtime.rootfs import (
    check_account_files,
    create_folder,
    mount_overlay,
    read_inside,
    resolve_inside,
    unmount,
)

INIT_PROGRAMS = ("docker-init", "tini-static", "tini")
VOLUME_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")
# With systemd-resolved, /etc/resolv.conf lists only a loopback server that containers can't reach.
# The real DNS servers are then listed under /run/systemd.
RESOLV_CONFS = (Path("/etc/resolv.conf"), Path("/run/systemd/resolve/resolv.conf"))
LOCAL_HOSTS = (
    "127.0.0.1\tlocalhost",
    "::1\tlocalhost ip6-localhost ip6-loopback",
    "fe00::\tip6-localnet",
    "ff00::\tip6-mcastprefix",
    "ff02::1\tip6-allnodes",
    "ff02::2\tip6-allrouters",
)
# Stacks such as Portainer's mount this folder, because every machine with Docker has it.
DOCKERS_VOLUMES = Path("/var/lib/docker/volumes")
# This file in a bundle maps the source of each bind mount to its path without symlinks.
_REAL_PATHS_FILE = "real_paths.json"
_RECURSIVE_READ_ONLY_KERNEL = (5, 12)  # This version added mount_setattr(2).


@dataclass(frozen=True, slots=True)
class BundleInputs:
    """The paths, image and network settings that are needed to create a task's bundle."""

    directory: Path
    volumes: Path
    volume_mounts: VolumeMounts
    rootfs_store: RootfsStore
    layers: list[Path]
    image: Mapping[str, Any]
    files: list[MountedFile]
    network: ContainerNetwork
    cgroup: str
    program: str


def check_supported(run: TaskRun, image: Mapping[str, Any]) -> None:
    """Raise RuntimeRefused if the task needs something that this runtime can't provide."""
    command_line(run, image)
    for mount in run.container.mounts:
        must_exist = mount.type == api.MOUNT_TYPE_BIND and not _creates_source(mount)
        if must_exist and not Path(mount.source).exists():
            raise RuntimeRefused(f"bind source path does not exist: {mount.source}", "mounts")
        if mount.type == api.MOUNT_TYPE_VOLUME:
            _check_volume(mount)
    if run.container.init:
        _init_program()
    asked = run.container.privileges
    if asked.selinux_user or asked.selinux_role or asked.selinux_type or asked.selinux_level:
        raise RuntimeRefused("SELinux labels need the docker runtime.", "security_opt")


def _creates_source(mount: api.Mount) -> bool:
    return mount.bind_create_source or Path(mount.source) == DOCKERS_VOLUMES


def _check_volume(mount: api.Mount) -> None:
    if mount.volume_driver not in ("", "local"):
        raise RuntimeRefused(
            f"Volume {mount.source}: drivers other than local need the docker runtime.", "mounts"
        )
    check_options(mount)
    if mount.source and not VOLUME_NAME.fullmatch(mount.source):
        raise RuntimeRefused(f'"{mount.source}" is not a volume name', "mounts")


def _init_program() -> str:
    for name in INIT_PROGRAMS:
        found = shutil.which(name)
        if found is not None and is_static(Path(found).resolve()):
            return str(Path(found).resolve())
    raise RuntimeRefused(
        "--init needs a static tini on this node. Install the package tini.", "init"
    )


def read_cgroup(directory: Path) -> str:
    """Return the cgroup in a bundle's config.json, or "" if that isn't written yet."""
    with suppress(OSError, ValueError):
        return json.loads((directory / "config.json").read_text())["linux"]["cgroupsPath"]
    return ""


def write_bundle(run: TaskRun, inputs: BundleInputs) -> None:
    """Mount the container's root file system and write its config.json.

    This call blocks. It raises RuntimeRefused or RuntimeFailed on failure.
    """
    directory = inputs.directory
    rootfs = directory / "rootfs"
    for name in ("rootfs", "upper", "work"):
        (directory / name).mkdir(parents=True, exist_ok=True)
    mount_overlay(rootfs, inputs.layers, directory / "upper", directory / "work")
    hostname = run.hostname
    binds = [
        *_write_etc_files(run, inputs, hostname),
        *(BindMount(str(file.path), file.target, True) for file in inputs.files),
        *_bind_mounts(run, inputs, rootfs),
    ]
    if run.files_id:
        # Switch to the container's persistent rootfs only now, after new volumes have been
        # populated from the unmodified image. The previous task may still be running in the
        # persistent rootfs, and could swap a path for a symlink to host files during the copy.
        unmount(rootfs)
        inputs.rootfs_store.mount(run.files_id, run.task_id, inputs.layers, rootfs)
    if run.container.init:
        binds.append(BindMount(_init_program(), "/sbin/docker-init", True))
    devices = find_devices(run.container)
    check_account_files(rootfs)
    account = user.resolve_user(
        run.container.user or str(inputs.image.get("User") or ""),
        (*run.container.groups, *map(str, devices.groups)),
        read_inside(rootfs, "etc/passwd"),
        read_inside(rootfs, "etc/group"),
    )
    host = describe_host(str(rootfs), inputs.cgroup, inputs.network.netns, hostname, binds)
    may_be_link = bool(run.container.mounts or run.files_id) or (rootfs / "dev").is_symlink()
    host = replace(host, program=inputs.program, devices=devices, dev_may_be_link=may_be_link)
    config = runtime_config(run, inputs.image, account, host)
    (directory / "config.json").write_text(json.dumps(config))
    # Resolve symlinks now, because the container may add its own before a later `cp`.
    real_paths = {bind["source"]: os.path.realpath(bind["source"]) for bind in _binds_in(config)}
    (directory / _REAL_PATHS_FILE).write_text(json.dumps(real_paths))


def describe_host(
    rootfs: str, group: str, netns: str, hostname: str, binds: Sequence[BindMount]
) -> HostSetup:
    """Return a container's HostSetup, with the features of this machine. This call blocks."""
    return HostSetup(
        rootfs=rootfs,
        cgroup=group,
        netns=netns,
        hostname=hostname,
        binds=binds,
        capabilities=capabilities_of(Path("/proc/self/status").read_text()),
        limits_swap=cgroup.can_limit_swap(),
        default_pids_limit=cgroup.default_pids_limit(),
        unified=is_unified(),
        recursive_sources=_list_recursive_sources(binds),
        masked_paths=_list_thermal_counters(),
        all_groups=Path("/proc/self/gid_map").read_text().split() == ["0", "0", str(2**32 - 1)],
        default_apparmor_profile=apparmor.CONTAINER_PROFILE if apparmor.ensure_profiles() else "",
    )


def _list_recursive_sources(binds: Sequence[BindMount]) -> list[str]:
    if tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) < _RECURSIVE_READ_ONLY_KERNEL:
        return []
    # crun 1.8 refuses the option `rro` for a file.
    return [bind.source for bind in binds if bind.read_only and Path(bind.source).is_dir()]


@cache
def _list_thermal_counters() -> list[str]:
    """Return the CPUs' counters of overheating, which reveal what other containers compute."""
    return sorted(map(str, Path("/sys/devices/system/cpu").glob("cpu[0-9]*/thermal_throttle")))


def read_file_system(directory: Path) -> dict[str, Any]:
    """Return a bundle's rootfs and bind mounts, in the format that the copier expects."""
    config = json.loads((directory / "config.json").read_text())
    real_paths: dict[str, str] = json.loads((directory / _REAL_PATHS_FILE).read_text())
    binds = [
        [real_paths[bind["source"]], bind["destination"], "ro" in bind["options"]]
        for bind in _binds_in(config)
    ]
    return {"root": config["root"]["path"], "read_only": config["root"]["readonly"], "binds": binds}


def list_written_paths(directory: Path) -> list[str]:
    """Return the node's paths that a bundle binds for writing. An unfinished bundle has none."""
    try:
        binds = _binds_in(json.loads((directory / "config.json").read_text()))
    except (OSError, ValueError):
        return []
    return [clean_path(bind["source"]) for bind in binds if "ro" not in bind["options"]]


def _binds_in(config: Mapping[str, Any]) -> list[dict[str, Any]]:
    return [mount for mount in config["mounts"] if mount["type"] == "bind"]


def _bind_mounts(run: TaskRun, inputs: BundleInputs, rootfs: Path) -> list[BindMount]:
    """Return bind mounts for the task's host paths and volumes.

    Missing volumes are created. Unnamed volumes live in the task's directory and are removed with
    it.
    """
    binds: list[BindMount] = []
    make_volume_folders(run)
    # Subpaths come last, because another mount may fill their volume with the image's files.
    for number, mount in sorted(enumerate(run.container.mounts), key=lambda m: m[1].volume_subpath):
        if mount.type == api.MOUNT_TYPE_BIND:
            if _creates_source(mount):
                create_folder(Path(mount.source))
            propagation = mount.bind_propagation or "rprivate"
            _check_propagation(Path(mount.source), propagation)
            binds.append(BindMount(mount.source, mount.target, mount.read_only, propagation))
        elif mount.type == api.MOUNT_TYPE_VOLUME:
            anonymous = inputs.directory / "volumes" / str(number)
            path = inputs.volumes / mount.source if mount.source else anonymous
            path = run.folder_by_volume.get(mount.source, path)
            content = None if mount.volume_no_copy else resolve_inside(rootfs, mount.target)
            path = _provide_volume(run.task_id, mount, path, content, inputs.volume_mounts)
            binds.append(BindMount(str(path), mount.target, mount.read_only))
    return binds


def _provide_volume(
    task_id: str, mount: api.Mount, path: Path, content: Path | None, mounts: VolumeMounts
) -> Path:
    """Return the path to bind for a volume, which gets a copy of `content` if it is empty."""
    for_whole_volume = None if mount.volume_subpath else content
    if mount.volume_options:
        make_volume(path, None)  # This folder stays empty. It only records that the volume exists.
        path = mounts.mount(task_id, mount, for_whole_volume)
    else:
        make_volume(path, for_whole_volume)
    return mounts.mount_subpath(task_id, mount, path, content) if mount.volume_subpath else path


def _check_propagation(source: Path, propagation: str) -> None:
    """Raise RuntimeRefused if the mount that holds `source` can't pass on new mounts."""
    kind = propagation.removeprefix("r")
    if kind == "private":
        return
    holder = find_host_mount(source.resolve())
    if holder and not (holder.is_shared or (kind == "slave" and holder.is_slave)):
        raise RuntimeRefused(
            f"path {source} is mounted on {holder.point} but it is not a shared mount, which "
            f"{propagation} needs. Run `mount --make-rshared "
            f"{quote_word(str(holder.point))}` on the node.",
            "mounts",
        )


def _write_etc_files(run: TaskRun, inputs: BundleInputs, hostname: str) -> list[BindMount]:
    network = inputs.network
    # Programs such as docker-gen find their container's ID in these files' paths, in mountinfo.
    directory = inputs.directory / "docker" / "containers" / (run.container_id or run.task_id)
    directory.mkdir(parents=True, exist_ok=True)
    hosts: list[str] = list(LOCAL_HOSTS)
    for name, address in run.host_entries:
        hosts.append(f"{network.machine_address if address == HOST_GATEWAY else address}\t{name}")
    short = hostname.partition(".")[0]
    names = hostname if short == hostname else f"{hostname} {short}"
    hosts.append(f"{network.address or LOOPBACK}\t{names}")
    contents = {
        "hosts": "\n".join(hosts) + "\n",
        "hostname": f"{hostname}\n",
        "resolv.conf": resolv_conf(run.container.dns, *RESOLV_CONFS, loopback=not network.netns),
    }
    taken = {mount.target for mount in run.container.mounts}
    binds: list[BindMount] = []
    for name, text in contents.items():
        (directory / name).write_text(text)
        if f"/etc/{name}" not in taken:
            binds.append(BindMount(str(directory / name), f"/etc/{name}", run.container.read_only))
    return binds


def resolv_conf(dns: api.DnsConfig, *hosts: Path, loopback: bool = False) -> str:
    """Return a container's resolv.conf, with the task's DNS settings overriding the host's.

    The host's settings come from the first file in `hosts` that lists a name server. Loopback
    servers are ignored unless `loopback` is True, as it is for containers on the host network.
    """
    read = [_read_resolv_conf(host, loopback=loopback) for host in hosts]
    settings = next((found for found in read if "nameserver" in dict(found)), read[0])
    kept: list[str] = []
    for word, value in settings:
        replaced = (
            (word == "nameserver" and dns.nameservers)
            or (word in ("search", "domain") and dns.search)
            or (word == "options" and dns.options)
        )
        if not replaced:
            kept.append(f"{word} {value}".strip())
    kept += [f"nameserver {server}" for server in dns.nameservers]
    kept += [f"search {' '.join(dns.search)}"] if dns.search else []
    kept += [f"options {' '.join(dns.options)}"] if dns.options else []
    return "\n".join(kept) + "\n"


def _read_resolv_conf(resolv_conf: Path, *, loopback: bool) -> list[tuple[str, str]]:
    """Parse resolv.conf(5) into (keyword, value) pairs.

    Loopback name servers are included only if `loopback` is True.
    """
    text = resolv_conf.read_text(errors="replace") if resolv_conf.exists() else ""
    settings: list[tuple[str, str]] = []
    for line in text.splitlines():
        word, value = [*line.split(maxsplit=1), "", ""][:2]
        local = word == "nameserver" and value.startswith(("127.", "::1"))
        if word and not word.startswith(("#", ";")) and (loopback or not local):
            settings.append((word, value.strip()))
    return settings
