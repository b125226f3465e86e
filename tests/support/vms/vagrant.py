"""Run `vagrant up` with a private libvirtd, whose networks have no way out.

With KEEP_VMS=1, the machines keep running after the tests. The next such run puts the checkout's
code on them. These commands reach a kept machine of the part `vms`, and switch all of them off:

    /var/cache/swarm-vagrant/vms/enter vagrant ssh manager-1
    rm /var/cache/swarm-vagrant/vms/pid
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from tests.support.needs import VM_NEEDS, require
from tests.support.paths import ROOT
from tests.support.waiting import until

T = TypeVar("T")

_CACHE = Path("/var/cache/swarm-vagrant")
_PACKAGES_BY_RELEASE = {
    "trixie": ("crun", "docker-cli", "firewalld", "nfs-kernel-server"),
    "sid": ("apparmor-profiles", "crun", "docker-cli"),
}
# This limit only catches hangs.
_WAIT_S = 600.0
# Each look takes CPU time from an emulated machine.
_PAUSE_S = 4.0
USE_DOCKER = """
! grep -q ^runtime /etc/swarm/swarmd.toml || exit 0
systemctl enable --now docker
echo 'runtime = "docker"' >>/etc/swarm/swarmd.toml
systemctl restart swarmd
"""
# Building a wheel takes an emulated machine minutes, so this copies the changed files.
_UPDATE = """
cd /opt/swarm-source
rsync -r --checksum --delete --exclude __pycache__ swarm /opt/swarm/lib/python3*/site-packages
touch /run/swarm-changed
deploy/install.sh --venv /opt/swarm
"""


def eventually(what: Callable[[], T], saying: str) -> T:
    """Wait like `until`, but at the pace of an emulated machine."""

    def look() -> T:
        if not (answer := what()):
            time.sleep(_PAUSE_S)
        return answer

    return until(look, _WAIT_S, saying)


@dataclass(frozen=True)
class Host:
    """The namespaces in which Vagrant, libvirtd and the machines' clients run."""

    folder: Path

    def is_running(self) -> bool:
        try:
            pid = int((self.folder / "pid").read_text())
            return self.folder.samefile(f"/proc/{pid}/cwd")
        except OSError:
            return False

    def run(self, *command: str, stdin: bytes = b"", check: bool = True) -> str:
        """Run a command in the folder vagrant/, and return its stdout."""
        print(time.strftime("%X"), *command, flush=True)
        done = subprocess.run(
            [self.folder / "enter", *command], input=stdin, stdout=subprocess.PIPE
        )
        output = done.stdout.decode(errors="replace").strip()
        print(output, flush=True)
        assert not check or done.returncode == 0, f"{shlex.join(command)} failed: {output}"
        return output


@dataclass(frozen=True)
class Machine:
    host: Host
    name: str
    address: str

    def run(self, script: str, stdin: bytes = b"", check: bool = True) -> str:
        """Run a shell script as root. This avoids `vagrant ssh`, which takes seconds to start."""
        ssh = ("ssh", "-F", str(self.host.folder / "ssh_config"), self.address)
        return self.host.run(*ssh, f"sudo sh -ec {shlex.quote(script)}", stdin=stdin, check=check)

    def create_service(self, name: str, node: Machine, flags: str, command: str = "") -> None:
        """Run the demo image on `node`, and wait for it."""
        flags += f" --name {name} --constraint node.hostname=={node.name}"
        self.run(f"timeout {_WAIT_S} swarmctl service create -q {flags} swarm/demo {command}")

    def fetch(self, port: int, path: str = "") -> str:
        """Request a page from outside the machine. Return "" if that fails."""
        url = f"http://{self.address}:{port}/{path}"
        return self.host.run("curl", "-fsS", "--max-time", "20", url, check=False)

    def await_page(self, port: int, text: str, path: str = "") -> None:
        eventually(lambda: text in self.fetch(port, path), f"{self.name}:{port} says {text}")

    def await_output(self, script: str, text: str) -> None:
        eventually(lambda: text in self.run(script, check=False), f"{script} prints {text}")

    @contextmanager
    def rebooting(self) -> Generator[None]:
        """Start a clean reboot. After the block, wait until swarmd runs again."""
        read_boot_id = "cat /proc/sys/kernel/random/boot_id"
        before = self.run(read_boot_id)
        self.run("systemctl reboot", check=False)
        yield
        eventually(lambda: self.run(read_boot_id, check=False) not in ("", before), "a new boot")
        self.await_output("systemctl show -P SubState swarmd", "running")


@contextmanager
def run_machines(
    part: str, managers: int, workers: int, *, provision: bool = True, release: str = "trixie"
) -> Generator[list[Machine]]:
    """Yield the machines of a cluster, with the managers first. `provision` installs swarm."""
    require("root", "vagrant", "curl", "ip", "iptables", "mkfs.ext4", "rsync")
    require("debootstrap", "ssh", *VM_NEEDS)
    host = Host(_CACHE / part)
    names = [f"manager-{n + 1}" for n in range(managers)]
    names += [f"worker-{n + 1}" for n in range(workers)]
    machines = [Machine(host, name, f"192.168.56.{10 + n}") for n, name in enumerate(names)]
    up = ["vagrant", "up"] if provision else ["vagrant", "up", "--no-provision"]
    if os.environ.get("KEEP_VMS") and host.is_running():
        host.run(*up)
        host.run("vagrant", "rsync")
        for machine in machines if provision else ():
            machine.run(_UPDATE)
        yield machines
        return
    shutil.rmtree(host.folder, ignore_errors=True)
    boxes = _CACHE / release
    make_box = [ROOT / "vagrant/make-box", boxes, *_PACKAGES_BY_RELEASE[release]]
    subprocess.run(make_box, env=os.environ | {"RELEASE": release}, check=True)
    with _run_libvirt(host.folder) as pid:
        _write_access(host.folder, boxes, pid, f"MANAGERS={managers} WORKERS={workers}")
        host.run("vagrant", "box", "add", "--name", "swarm", str(boxes / "swarm.box"))
        host.run(*up)
        yield machines


@contextmanager
def _run_libvirt(folder: Path) -> Generator[int]:
    """Yield the id of the first process in libvirtd's namespaces."""
    folder.mkdir(mode=0o700)
    unshare = ("setsid", "unshare", "--net", "--pid", "--kill-child", "--mount-proc")
    command = [*unshare, Path(__file__).with_name("libvirt.sh")]
    process = subprocess.Popen(command, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        with process.stdin, process.stdout:
            assert process.stdout.readline(), "libvirtd didn't start"
            pid = int(subprocess.check_output(["pgrep", "--parent", str(process.pid)]))
            (folder / "pid").write_text(f"{pid}\n")
            yield pid
    finally:
        if os.environ.get("KEEP_VMS"):
            # Popen would warn of a process that still runs.
            process.returncode = 0
        else:
            process.wait()
            shutil.rmtree(folder)


def _write_access(folder: Path, boxes: Path, pid: int, variables: str) -> None:
    """Write the script `enter`, which runs a command in the namespaces, and the settings of ssh."""
    (folder / "enter").write_text(f"""#!/bin/sh
export {variables} BOX=swarm MEMORY=1536 DRIVER={"kvm" if _can_boot_with_kvm(boxes) else "qemu"}
export VAGRANT_HOME={folder}/home VAGRANT_DOTFILE_PATH={folder}/machines
export VAGRANT_DEFAULT_PROVIDER=libvirt VAGRANT_CHECKPOINT_DISABLE=1
exec nsenter --target {pid} --net --mount --pid env -C {shlex.quote(str(ROOT))}/vagrant "$@"
""")
    (folder / "enter").chmod(0o700)
    (folder / "ssh_config").write_text(f"""User vagrant
IdentityFile {boxes}/swarm-box/key
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel ERROR
BatchMode yes
ConnectTimeout 60
ServerAliveInterval 10
ServerAliveCountMax 12
ControlMaster auto
ControlPersist 600
ControlPath /run/ssh-%h
""")


def _can_boot_with_kvm(boxes: Path) -> bool:
    """Return True if the box's kernel gets as far as looking for its disk."""
    qemu = "timeout 20 qemu-system-x86_64 -accel kvm -cpu host -m 512 -nographic -nic none"
    kernel = ("-kernel", boxes / "swarm-box/root/vmlinuz", "-append", "console=ttyS0 panic=-1")
    done = subprocess.run([*qemu.split(), "-no-reboot", *kernel], input=b"", capture_output=True)
    return b"Unable to mount root" in done.stdout
