"""What a test needs from the machine, and the Debian package that provides it.

A missing need skips the test, and fails it in CI. `python -m tests.support.needs` prints the
packages that `.ci/run` installs. With `--vms`, it prints those that only virtual machines need.
"""

from __future__ import annotations

import ctypes.util
import os
import platform
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import pytest

_SKIP_PREFIX = "needs "


@dataclass(frozen=True)
class Need:
    """`is_met` is None for a program, which must be on the PATH under the need's name."""

    debian: str = ""
    conda: str = ""
    is_met: Callable[[], bool] | None = None


def _has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


def _can_mount_btrfs() -> bool:
    command = "grep -qw btrfs /proc/filesystems || modprobe btrfs"
    has_btrfs = subprocess.run(command, shell=True, capture_output=True).returncode == 0
    return has_btrfs and os.access("/dev/loop-control", os.W_OK)


def _system_python_has(module: str) -> Callable[[], bool]:
    command = f"/usr/bin/python3 -c 'import {module}'"
    return lambda: subprocess.run(command, shell=True, capture_output=True).returncode == 0


# The gate doesn't install these.
VM_NEEDS = {
    "dnsmasq": Need("dnsmasq-base"),
    "libvirtd": Need("libvirt-daemon-system"),
    "qemu-img": Need("qemu-utils"),
    "qemu-system-x86_64": Need("qemu-system-x86"),
}
NEEDS = {
    **VM_NEEDS,
    "root": Need(is_met=lambda: os.geteuid() == 0),
    "btrfs-kernel": Need(is_met=_can_mount_btrfs),
    "ipv6": Need(is_met=_has_ipv6),
    "x86-or-arm": Need(is_met=lambda: platform.machine() in ("x86_64", "aarch64")),
    "apparmor_parser": Need("apparmor"),
    "arping": Need("iputils-arping"),
    "btrfs": Need("btrfs-progs"),
    "busybox": Need("busybox-static"),
    "bwrap": Need("bubblewrap"),
    "chromium": Need("chromium"),
    "conntrack": Need("conntrack"),
    "etcd": Need("etcd-server"),
    "etcdctl": Need("etcd-client"),
    "curl": Need("curl"),
    "debootstrap": Need("debootstrap"),
    "docker": Need("docker.io"),
    "docker-registry": Need("docker-registry"),
    "dockerd": Need("docker.io"),
    "ethtool": Need("ethtool"),
    "faketime": Need("faketime"),
    "fish": Need("fish"),
    "git": Need("git"),
    "haproxy": Need("haproxy"),
    "ip": Need("iproute2"),
    "iptables": Need("iptables"),
    "keepalived": Need("keepalived"),
    # Playwright's copy of Node.js is linked against this library.
    "libatomic": Need("libatomic1", is_met=lambda: bool(ctypes.util.find_library("atomic"))),
    "losetup": Need("mount"),
    "make": Need("make"),
    "mariadb": Need("mariadb-server", is_met=Path("/usr/sbin/mariadbd").exists),
    "mkfs.ext4": Need("e2fsprogs"),
    "mkfs.xfs": Need("xfsprogs"),
    "mount": Need("mount"),
    "nft": Need("nftables"),
    "nginx": Need("nginx-light", is_met=Path("/usr/sbin/nginx").exists),
    "openssl": Need("openssl"),
    "pdns-backend-lmdb": Need(
        "pdns-backend-lmdb", is_met=lambda: any(Path("/usr/lib").glob("*/pdns/liblmdbbackend.so"))
    ),
    "pdns_server": Need("pdns-server"),
    "pdnsutil": Need("pdns-server"),
    "pebble": Need("pebble"),
    "podman": Need("podman"),
    "postgresql": Need(
        "postgresql", is_met=lambda: any(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    ),
    "prometheus": Need("prometheus"),
    "prometheus-alertmanager": Need("prometheus-alertmanager"),
    "prometheus-node-exporter": Need("prometheus-node-exporter"),
    "promtool": Need("prometheus"),
    "ps": Need("procps"),
    "python3-docker": Need("python3-docker", is_met=_system_python_has("docker")),
    "python3-paramiko": Need("python3-paramiko", is_met=_system_python_has("paramiko")),
    "python3-psycopg2": Need("python3-psycopg2", is_met=_system_python_has("psycopg2")),
    "python3-pytest": Need("python3-pytest", is_met=_system_python_has("pytest")),
    "python3-venv": Need("python3-venv", is_met=_system_python_has("ensurepip")),
    "restic": Need("restic"),
    "rsync": Need("rsync"),
    "runc": Need("runc"),
    "sftp-server": Need("openssh-sftp-server", is_met=Path("/usr/lib/openssh/sftp-server").exists),
    "shellcheck": Need("shellcheck"),
    "skopeo": Need("skopeo"),
    "ssh": Need("openssh-client"),
    "sshd": Need("openssh-server", is_met=Path("/usr/sbin/sshd").exists),
    "syslog-ng": Need(
        "syslog-ng-mod-http", is_met=lambda: any(Path("/usr/lib/syslog-ng").rglob("libhttp.so"))
    ),
    "systemd-analyze": Need("systemd"),
    "systemd-sysusers": Need("systemd"),
    "tc": Need("iproute2"),
    "tini": Need("tini"),
    "unshare": Need("util-linux"),
    "vagrant": Need("vagrant vagrant-libvirt"),
    "wg": Need("wireguard-tools"),
    "wireguard-go": Need("wireguard-go"),
    "zsh": Need("zsh"),
    # Debian lacks Traefik, and has old versions of the others.
    "node": Need(conda="nodejs=26"),
    "caddy": Need(conda="caddy=2.11.2"),
    "docker-compose": Need(conda="docker-compose=5.5.1"),
    "traefik": Need(conda="traefik=3.7.1"),
    # Debian lacks SeaweedFS, which stands in for S3. An idle 4.18 keeps one core busy.
    "weed": Need(conda="seaweedfs=4.09"),
}

# The needs of a node that runs containers with each runtime, including their networks.
OCI = ("root", "runc", "busybox", "ip", "nft", "wg", "wireguard-go", "tini")
DOCKER = (*OCI, "dockerd", "docker")
BY_RUNTIME = {"process": (), "oci": OCI, "docker": DOCKER}
# The needs of a node that backs up and moves volumes.
TRANSFERS = ("root", "bwrap", "restic", "rsync", "sftp-server")
# The needs of a node with a btrfs pool.
POOL = ("root", "bwrap", "btrfs", "btrfs-kernel", "losetup")


def needs(*names: str) -> pytest.MarkDecorator:
    """Return a mark that skips a test or a module unless all these needs are met."""
    reason = _describe_missing(names)
    return pytest.mark.skipif(bool(reason), reason=reason)


def require(*names: str) -> None:
    """Skip the running test unless all these needs are met. Fixtures and harnesses call this."""
    if reason := _describe_missing(names):
        pytest.skip(reason)


def find_program(name: str) -> Path:
    """Return the real path of a program, or skip the running test if it isn't installed."""
    require(name)
    return Path(shutil.which(name) or name).resolve()


def explain_skips(reasons: Iterable[str]) -> list[str]:
    """Return lines that say how to run the tests that were skipped for these reasons."""
    names = {name for reason in reasons for name in reason.partition(_SKIP_PREFIX)[2].split(", ")}
    missing = {name: NEEDS[name] for name in sorted(names & NEEDS.keys())}
    lines = [f"The skipped tests need: {', '.join(missing)}"] if missing else []
    if packages := _list_packages(need.debian for need in missing.values()):
        lines.append(f"  sudo apt-get install {packages}")
    if packages := _list_packages(need.conda for need in missing.values()):
        lines.append(f"  micromamba install -c conda-forge {packages}")
    return lines


def _describe_missing(names: Iterable[str]) -> str:
    missing = [name for name in dict.fromkeys(names) if not _is_met(name)]
    return _SKIP_PREFIX + ", ".join(missing) if missing else ""


@cache
def _is_met(name: str) -> bool:
    is_met = NEEDS[name].is_met
    return is_met() if is_met else shutil.which(name) is not None


def _list_packages(packages: Iterable[str]) -> str:
    return " ".join(sorted(set(packages) - {""}))


if __name__ == "__main__":
    wanted = VM_NEEDS.keys() if "--vms" in sys.argv else NEEDS.keys() - VM_NEEDS.keys()
    print(_list_packages(NEEDS[name].debian for name in wanted))
    print(_list_packages(NEEDS[name].conda for name in wanted))
