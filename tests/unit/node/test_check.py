"""Tests for the findings and output of `swarmd check`."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest

from swarm.node import check
from swarm.node.check import Severity
from swarm.node.config import NodeConfig
from tests.support.needs import TRANSFERS, find_program, needs
from tests.support.waiting import WAIT_S

GIB = 1 << 30


@pytest.mark.parametrize(
    ("finding", "severity", "said"),
    [
        (check._check_space(Path("/x"), 100 << 20), "problem", "Free some space"),
        (check._check_space(Path("/x"), 1 * GIB), "warning", "1.0 GiB free in /x"),
        (check._check_space(Path("/x"), 9 * GIB), "ok", "9.0 GiB free in /x"),
        (check._check_fsync(Path("/x"), 400, 900), "problem", "a local disk"),
        (check._check_fsync(Path("/x"), 25, 90), "warning", "25.0 ms, and at most 90.0 ms"),
        (check._check_fsync(Path("/x"), 1, 90), "ok", "1.0 ms"),
        (check._check_clock(datetime(1970, 1, 1, tzinfo=UTC), True), "problem", "1970-01-01 00:00"),
        (check._check_clock(datetime.now(UTC), False), "warning", "chrony"),
        (check._check_clock(datetime.now(UTC), None), "warning", "timedatectl"),
        (check._check_clock(datetime.now(UTC), True), "ok", "synchronised"),
        (check._check_nftables("/sbin/nft"), "ok", "nftables"),
        (check._check_nftables(None), "warning", "Install nftables"),
    ],
)
def test_check_results_follow_from_machine_facts(
    finding: check.Finding, severity: str, said: str
) -> None:
    assert (finding.severity, said in finding.text) == (Severity(severity), True)


def test_modules_that_are_loaded_built_in_or_on_the_disk(tmp_path: Path) -> None:
    modules = tmp_path / "lib/modules" / os.uname().release
    modules.mkdir(parents=True)
    (modules / "modules.builtin").write_text("kernel/drivers/net/veth.ko\n")
    (modules / "modules.dep").write_text("kernel/net/bridge/bridge.ko.xz: kernel/net/llc/llc.ko\n")
    (tmp_path / "sys/module/nf_tables").mkdir(parents=True)
    (tmp_path / "proc").mkdir()
    (tmp_path / "proc/filesystems").write_text("nodev\toverlay\n\text4\n")
    found = [name for name in NAMES if check.has_module(name, tmp_path)]
    assert found == ["veth", "bridge", "nf_tables", "overlay"]


NAMES = ("veth", "bridge", "nf_tables", "overlay", "btrfs", "llc")


def test_control_groups_of_both_versions(tmp_path: Path) -> None:
    (tmp_path / "cpu,cpuacct").mkdir()
    (tmp_path / "memory").mkdir()
    assert check.cgroup_controllers(tmp_path) == (1, {"cpu", "cpuacct", "memory"})
    (tmp_path / "cgroup.controllers").write_text("cpu io memory pids\n")
    assert check.cgroup_controllers(tmp_path) == (2, {"cpu", "io", "memory", "pids"})
    assert check.cgroup_controllers(tmp_path / "none") == (0, set())


def run_check(*flags: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "swarm.node.main", "--runtime", "process", *flags, "check"]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=WAIT_S)


def test_port_in_use_is_reported_with_its_holder(tmp_path: Path) -> None:
    # Use a separate loopback address, because a manager also needs the next port to be free.
    address = f"127.84.{os.getpid() % 250}.1"
    with socket.create_server((address, 0)) as taken:
        port = taken.getsockname()[1]
        flags = ("--state-dir", str(tmp_path / "not/there/yet"), "--socket", f"{tmp_path}/s")
        done = run_check(*flags, "--listen-addr", f"{address}:{port}")
    assert (done.returncode, done.stderr) == (1, "")
    (line,) = [line for line in done.stdout.splitlines() if " ports " in line]
    assert line.startswith("problem ")
    assert f"pid {os.getpid()}" in line
    assert f"fsync in {tmp_path} takes" in done.stdout
    assert "1 problem, " in done.stdout
    assert not (tmp_path / "not").exists()


def test_taken_port_of_the_agent_is_a_warning(tmp_path: Path) -> None:
    address = f"127.84.{os.getpid() % 250}.2"
    config = NodeConfig(state_dir=tmp_path, socket=tmp_path / "s", listen_addr=f"{address}:23770")
    assert "Open 23775 in the firewall" in str(check._check_ports(config))
    with socket.create_server((address, 23775)):
        assert check._check_ports(config).severity is Severity.WARNING


def test_missing_programs_for_volumes_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nowhere")
    finding = check.check_volume_programs()
    assert finding.severity is Severity.WARNING
    assert "apt-get install bubblewrap restic rsync" in finding.text


def test_missing_programs_for_builds_are_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    (tmp_path / "runc").touch(0o755)
    finding = check.check_build_programs("runc")
    assert finding.severity is Severity.WARNING
    assert "it lacks dockerd, containerd, setpriv, unshare. " in finding.text


def wrap_program(folder: Path, monkeypatch: pytest.MonkeyPatch, name: str, script: str) -> None:
    """Put a shell script in front of a real program, which the script can run as $real."""
    (folder / name).write_text(f"#!/bin/bash\nreal={find_program(name)}\n{script}\n")
    (folder / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")


@needs(*TRANSFERS)
def test_sandbox_without_capabilities_is_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert check.check_volume_programs().severity is Severity.OK
    wrap_program(tmp_path, monkeypatch, "bwrap", 'exec $real "${@/#--cap-add/--cap-drop}"')
    finding = check.check_volume_programs()
    assert finding.severity is Severity.WARNING
    assert "Permission denied" in finding.text


@needs("root", "ip", "wg", "wireguard-go")
def test_wg_that_cant_set_a_key_is_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert check.check_wireguard().severity is Severity.OK
    refuse = '[ $1 != set ] || { echo "fopen: Permission denied" >&2; exit 1; }; exec $real "$@"'
    wrap_program(tmp_path, monkeypatch, "wg", refuse)
    finding = check.check_wireguard()
    assert finding.severity is Severity.WARNING
    assert "fopen: Permission denied" in finding.text


@needs("root", "runc", "dockerd", "unshare")
def test_builder_whose_sandbox_fails_is_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert check.check_build_programs("runc").severity is Severity.OK
    wrap_program(tmp_path, monkeypatch, "unshare", "echo Operation not permitted >&2; exit 1")
    assert check.check_build_programs("runc").text.endswith("fails: Operation not permitted")


def test_only_enforcing_selinux_counts(tmp_path: Path) -> None:
    assert not check.is_selinux_enforcing(tmp_path)
    (enforce := tmp_path / "sys/fs/selinux/enforce").parent.mkdir(parents=True)
    for text, is_enforcing in (("0", False), ("1", True)):
        enforce.write_text(text)
        assert check.is_selinux_enforcing(tmp_path) is is_enforcing


def test_suitable_machine_passes(tmp_path: Path) -> None:
    flags = ("--state-dir", str(tmp_path), "--socket", f"{tmp_path}/s")
    done = run_check(*flags, "--listen-addr", f"127.83.{os.getpid() % 250}.1")
    assert done.returncode == 0
    assert "process works" in done.stdout
    assert "This node can't run containers" in done.stdout
    assert not list(tmp_path.iterdir())
