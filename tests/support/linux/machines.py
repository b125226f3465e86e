"""Test machines built from Linux namespaces and connected by one virtual switch.

Each has its own file system, address, processes, hostname and init. Cutting a machine's power kills
all its processes. This needs root.

A machine's file system is a writable overlay on the real one, so it has the system and our code. It
has empty folders in the place of /tmp, /var/tmp and examples/. So it sees neither a test's
`tmp_path` nor another machine's files, unless the test passes `shared` or calls `copy_folder`.
A machine can also start from another system's folder. It then has none of our code.
"""

from __future__ import annotations

import os
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from swarm.local.tasks import identity_of
from swarm.worker.builds.sandbox import list_sandboxes
from swarm.worker.core.network.facts import router_mark
from swarm.worker.drivers.oci import cgroup
from swarm.worker.runtime.driver import Identity
from tests.support.needs import OCI, require
from tests.support.paths import EXAMPLES, ROOT
from tests.support.plugin import count_daemons
from tests.support.volumes.pools import POOL_FREE_BYTES

_NEEDED = shlex.join(sorted({str(ROOT), sys.prefix, sys.base_prefix}))
_TEMPORARY = shlex.join(sorted({"/tmp", "/var/tmp", os.path.realpath(tempfile.gettempdir())}))
# The host's init dies with the test process, and takes all the host's processes with it.
_UNSHARE = ("setpriv", "--pdeathsig", "KILL", "--", "unshare", "--mount", "--net", "--uts", "--pid")
# With this variable, the installer takes the Python for which the tests have packages.
PYTHON = os.path.realpath(sys.executable)
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
NEW_BOOT_ID = (
    "cd /proc/sys/kernel/random && cat uuid >/run/boot_id && mount --bind /run/boot_id boot_id"
)
_INIT = """
set -e
# An overlay's upper layer can't be inside its lower one.
[ {system} != / ] || mount -t tmpfs none {upper}
mkdir -p {upper}/files {upper}/work
mount -t overlay -o lowerdir={system},upperdir={upper}/files,workdir={upper}/work host {root}
mkdir -p {root}/var/lib/swarm
mount --bind {state} {root}/var/lib/swarm
hide() {{
    mkdir -p {root}$1
    mount --bind "$(mktemp -d -p {private})" {root}$1
    chmod $2 {root}$1
}}
for path in {temporary}; do hide $path 1777; done
# Our code is missing if it is in a hidden folder, or on another file system than /.
number=0
for path in {needed}; do
    [ -z "$(ls -A {root}$path 2>/dev/null)" ] || continue
    number=$((number + 1))
    mkdir -p {root}$path {upper}/more$number/files {upper}/more$number/work
    layers=lowerdir=$path,upperdir={upper}/more$number/files,workdir={upper}/more$number/work
    mount -t overlay -o $layers more {root}$path
done
[ ! -d {root}{examples} ] || hide {examples} 755
for path in {shared}; do mkdir -p {root}$path; mount --bind $path {root}$path; done
mount -t proc proc {root}/proc
mount --rbind /sys {root}/sys
mount --rbind /dev {root}/dev
mount -t tmpfs -o mode=755 run {root}/run
echo {name} >{root}/etc/hostname
hostname {name}
ip link set lo up
cd {root}
mkdir -p mnt
pivot_root . mnt
umount -l mnt
echo up
exec </dev/null
# Its children's children come to it when they are orphans: bash takes all of them off the table.
sleep infinity &
wait
"""


class Machine:
    def __init__(
        self, folder: Path, name: str, address: str, shared: Sequence[Path], system: Path | None
    ) -> None:
        self.name, self.address, self.system = name, address, system
        self._folder = folder / name
        # This folder is the machine's /var/lib/swarm. It stays when the power is cut.
        self.state = self._folder / "state"
        parts = ("upper", "root", "state", "private")
        for part in parts:
            (self._folder / part).mkdir(parents=True, exist_ok=True)
        script = _INIT.format(
            name=name,
            system=system or "/",
            needed="" if system else _NEEDED,
            temporary=_TEMPORARY,
            examples=EXAMPLES,
            shared=shlex.join(map(str, shared)),
            **{part: self._folder / part for part in parts},
        )
        self._errors = (self._folder / "errors").open("w+")
        self._unshare = subprocess.Popen(
            [*_UNSHARE, "--fork", "--kill-child", "--propagation", "private", "bash", "-c", script],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            text=True,
        )
        assert self._unshare.stdout is not None
        if self._unshare.stdout.readline() != "up\n":
            self._errors.seek(0)
            raise AssertionError(f"{name} does not come up: {self._errors.read()}")
        children = Path(f"/proc/{self._unshare.pid}/task/{self._unshare.pid}/children")
        self.init = int(children.read_text().split()[0])

    def command(self, *words: str) -> list[str]:
        """Return the command line that runs `words` on this host."""
        names = ("--mount", "--net", "--uts", "--pid")
        return ["nsenter", "--target", str(self.init), *names, "--root", "--wd", "--", *words]

    def run(self, *words: str, stdin: str = "") -> str:
        done = subprocess.run(
            self.command(*words), input=stdin, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"{self.name}# {words}: {done.stdout}{done.stderr}"
        return done.stdout

    def shell(self, script: str) -> str:
        """Run a script in a clean environment, and return its output. No command may fail."""
        env = ("HOME=/root", f"PATH={_PATH}", f"SWARMD_POOL_FREE_BYTES={POOL_FREE_BYTES}")
        return self.run("env", "-i", *env, f"PYTHON={PYTHON}", "bash", "-ec", script)

    def path(self, path: str) -> Path:
        """Return the path at which this process sees a file of the host."""
        return Path(f"/proc/{self.init}/root{path}")

    def copy_folder(self, folder: Path) -> None:
        """Give this host a copy of a folder of the real machine, at the same path."""
        shutil.copytree(folder, self.path(str(folder)), symlinks=True, dirs_exist_ok=True)

    def cut_power(self) -> None:
        os.kill(self.init, signal.SIGKILL)
        # With cgroup v1, a paused process dies only when it resumes.
        for group in self._list_cgroups():
            with suppress(OSError):
                Path(f"{cgroup.CGROUPS}/freezer{group}/freezer.state").write_text("THAWED")
        self._unshare.wait()

    def list_paused(self) -> list[str]:
        """Return the cgroups of this host's paused containers."""
        paused: list[str] = []
        for group in self._list_cgroups():
            for file in (f"/freezer{group}/freezer.self_freezing", f"{group}/cgroup.freeze"):
                with suppress(OSError):
                    paused += [group] * int(Path(f"{cgroup.CGROUPS}{file}").read_text())
        return paused

    def close(self) -> None:
        if self._unshare.poll() is None:
            self.cut_power()
        assert self._unshare.stdout is not None
        self._unshare.stdout.close()
        self._errors.close()
        self._remove_cgroups()

    def _remove_cgroups(self) -> None:
        """Remove the cgroups of this host's containers, which belong to the real machine."""
        for worker in [self.state / "worker", *self.state.glob("*/worker")]:
            for place in list_sandboxes(worker):
                cgroup.remove_group(cgroup.group_path(place.name))
        for _ in self._list_identities():
            count_daemons()
        for group in list(self._list_cgroups()):
            cgroup.remove_group(group)

    def _list_identities(self) -> list[Identity]:
        return list(filter(None, map(identity_of, [self.state, *self.state.glob("*")])))

    def _list_cgroups(self) -> Iterator[str]:
        for identity in self._list_identities():
            pattern = f"swarm-sw{router_mark(identity.cluster_id, identity.node_id)}-*"
            for root in (cgroup.CGROUPS, cgroup.CGROUPS / "pids"):
                yield from (f"/{path.name}" for path in root.glob(pattern))


class Machines:
    """Hosts with addresses from 10.77.0.1 up, on a switch in its own network namespace.

    All hosts can read and write the real machine's folders in `shared`, as if on a file server.
    `systems` maps a host's name to the folder that it starts from, in the place of the real system.
    """

    def __init__(
        self, names: Sequence[str], shared: Sequence[Path] = (), systems: Mapping[str, Path] = {}
    ) -> None:
        require(*OCI, "curl", "ps")
        self._scratch = tempfile.TemporaryDirectory(
            prefix="swarm-hosts-", dir=_find_scratch_folder()
        )
        self.folder = Path(self._scratch.name)
        switch = "ip link add br0 type bridge && ip link set br0 up && echo up && exec sleep inf"
        self._switch = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", "--", "unshare", "--net", "sh", "-c", switch],
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self._switch.stdout is not None
        assert self._switch.stdout.readline() == "up\n"
        self._shared = shared
        self.all: dict[str, Machine] = {}
        try:
            for number, name in enumerate(names, 1):
                address = f"10.77.0.{number}"
                self.all[name] = Machine(self.folder, name, address, shared, systems.get(name))
                self._plug_in(self.all[name], number)
            known = "".join(f"{machine.address} {machine.name}\n" for machine in self.all.values())
            for machine in self.all.values():
                machine.run("tee", "-a", "/etc/hosts", stdin=known)
        except BaseException:
            self.close()
            raise

    def reboot(self, name: str) -> Machine:
        """Cut a host's power and start it again.

        A host with its own system keeps its files. Any other keeps only /var/lib/swarm.
        """
        old = self.all[name]
        old.close()
        self.all[name] = Machine(self.folder, name, old.address, self._shared, old.system)
        self._plug_in(self.all[name], list(self.all).index(name) + 1)
        return self.all[name]

    def _plug_in(self, machine: Machine, number: int) -> None:
        here = f"swh{secrets.token_hex(4)}"
        switch = self._switch.pid
        commands = [
            f"ip link add {here} netns {switch} type veth peer name eth0 netns {machine.init}",
            f"nsenter -t {switch} -n ip link set {here} master br0 up",
            f"nsenter -t {machine.init} -n ip addr add 10.77.0.{number}/24 dev eth0",
            # A node recognises its machine by this address.
            f"nsenter -t {machine.init} -n ip link set eth0 up address 02:00:00:00:00:{number:02x}",
        ]
        for command in commands:
            subprocess.run(shlex.split(command), check=True)

    def close(self) -> None:
        for machine in self.all.values():
            machine.close()
        self._switch.kill()
        self._switch.wait()
        assert self._switch.stdout is not None
        self._switch.stdout.close()
        self._scratch.cleanup()


def _find_scratch_folder() -> str:
    """Return a folder for the nodes' state. It holds overlays, so it can't be on an overlay itself.

    /var/tmp is preferred, because /tmp is often in memory.
    """
    kind = subprocess.check_output(["stat", "--file-system", "--format=%T", "/var/tmp"], text=True)
    return tempfile.gettempdir() if kind.strip() == "overlayfs" else "/var/tmp"
