"""Minimal Debian machines with a real sshd, and a laptop that has only ssh and our wheel.

The user anna works on the laptop. She can log in to each machine as root, or as anna with sudo.
The machines have none of our code. Their apt and pip install from a folder.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.support.linux.machines import NEW_BOOT_ID, Machine, Machines
from tests.support.needs import require
from tests.support.paths import ROOT
from tests.support.ssh.releases import COMMIT_BY_RELEASE, NEXT, build_wheel, download_packages
from tests.support.waiting import until

_CACHE = Path("/var/cache/swarm-ssh")
_MAKE_SYSTEMS = Path(__file__).with_name("make-systems")
_SYSTEM_PYTHON = "3.11"  # make-systems installs Debian 12
# This limit only catches hangs. Several machines may be installing packages.
_STEP_TIMEOUT_S = 600.0
_ADD_ANNA = "useradd --create-home --shell /bin/bash --password '*' anna"
_AS_ANNA = (
    *("setpriv", "--reuid=anna", "--regid=anna", "--init-groups", "env", "-iC", "/home/anna"),
    *("HOME=/home/anna", "USER=anna", "LANG=C.UTF-8", "PATH=/usr/local/bin:/usr/bin:/bin"),
)
_START_SSHD = "mkdir -p /run/sshd; /usr/sbin/sshd -E /var/log/sshd.log </dev/null >/dev/null 2>&1"
_SET_UP_SSHD = f"""
{_ADD_ANNA}
mkdir -p /etc/sudoers.d
echo 'anna ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/anna
echo 'AuthorizedKeysFile /etc/ssh/anna.pub' >/etc/ssh/sshd_config.d/anna.conf
rm -f /etc/ssh/ssh_host_*
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
{_START_SSHD}
cat /etc/ssh/ssh_host_ed25519_key.pub
"""
LOG = "/var/log/swarmd.log"
NEXT_DEBIAN = _CACHE / "systems/packages/next"


@dataclass(frozen=True)
class Job:
    """A command that runs in the background on the laptop."""

    process: subprocess.Popen[bytes]
    output: Path

    def await_step(self, is_reached: Callable[[], object], saying: str) -> None:
        until(lambda: self.process.poll() is not None or is_reached(), _STEP_TIMEOUT_S, saying)
        assert self.process.poll() is None, f"It ended before {saying}:\n{self.output.read_text()}"

    def await_output(self, text: str) -> None:
        self.await_step(lambda: text in self.output.read_text(), f"it printed {text}")


class SshSite:
    """Machines that are ready for logins from the one named laptop."""

    def __init__(self, machines: Machines, others: Sequence[str] = ()) -> None:
        self._machines, self.nodes = machines, dict(machines.all)
        self.others = {name: self.nodes.pop(name) for name in others}
        self.laptop = self.nodes.pop("laptop")
        self.laptop.shell(_ADD_ANNA)
        self.run("mkdir .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519")
        key = self.laptop.path("/home/anna/.ssh/id_ed25519.pub")
        for node in self.nodes.values():
            shutil.copy(key, node.path("/etc/ssh/anna.pub"))
            known = f"{node.name},{node.address} {node.shell(_SET_UP_SSHD)}"
            self.laptop.run(*_AS_ANNA, "tee", "-a", ".ssh/known_hosts", stdin=known)

    def __getitem__(self, name: str) -> Machine:
        return self.nodes[name]

    def reboot(self, name: str) -> Machine:
        """Cut a machine's power, and start it again with a new boot id. Only its sshd runs."""
        node = self.nodes[name] = self._machines.reboot(name)
        node.shell(f"{NEW_BOOT_ID}; {_START_SSHD}")
        return node

    def command(self, script: str) -> list[str]:
        """Return the command line that runs a script as anna on the laptop."""
        return self.laptop.command(*_AS_ANNA, "bash", "-eo", "pipefail", "-c", script)

    def run(self, script: str, *, exit_code: int = 0) -> str:
        """Run a script as anna on the laptop, and return its stdout mixed with its stderr."""
        print(time.strftime("%X"), "$", script, flush=True)
        command = self.command(f"exec 2>&1; {script}")
        done = subprocess.run(command, input="", stdout=subprocess.PIPE, text=True)
        print(done.stdout, end="", flush=True)
        assert done.returncode == exit_code, f"{script}\nexit {done.returncode}\n{done.stdout}"
        return done.stdout

    @contextmanager
    def running(self, script: str, stop: signal.Signals = signal.SIGINT) -> Generator[Job]:
        """Run a command during the block. Then signal its process group, as Ctrl-C does."""
        print(time.strftime("%X"), "$", script, "&", flush=True)
        with tempfile.NamedTemporaryFile() as output:
            command = self.command(f"exec setsid env --default-signal {script} 2>&1")
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output)
            job = Job(process, Path(output.name))
            try:
                yield job
            finally:
                with suppress(FileNotFoundError):
                    children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
                    for child in children.read_text().split():
                        os.killpg(int(child), stop)
                process.wait()
                print(job.output.read_text(), end="", flush=True)

    def list_nodes(self, column: str) -> dict[str, str]:
        """Return a column of `node ls` by hostname. No hostname may be listed twice."""
        lines = subprocess.check_output(self.command("swarmctl node ls --format json")).splitlines()
        values = {row["Hostname"]: row[column] for row in map(json.loads, lines)}
        assert len(values) == len(lines), lines
        return values

    def find_leader(self) -> str:
        def list_leaders() -> list[str]:
            return [n for n, role in self.list_nodes("ManagerStatus").items() if role == "Leader"]

        return until(list_leaders, saying="a leader")[0]

    def await_ready_nodes(self) -> None:
        until(lambda: set(self.list_nodes("Status").values()) == {"Ready"}, saying="all are ready")

    def install_swarmctl(self, version: str = NEXT, *, is_broken: bool = False) -> None:
        """Install a real release or this checkout on the laptop, and delete its wheel."""
        build_wheel(self.laptop.path("/root"), version, is_broken=is_broken)
        self.laptop.shell("""
            /opt/swarmctl/bin/pip install -q --no-deps --force-reinstall /root/*.whl
            # Releases depend on different packages.
            /opt/swarmctl/bin/pip install -q /root/*.whl
            rm /root/*.whl
            ln -sf /opt/swarmctl/bin/swarmctl /usr/local/bin/""")


@contextmanager
def start_site(
    *names: str, version: str = NEXT, bare: Sequence[str] = (), others: Sequence[str] = ()
) -> Generator[SshSite]:
    """Start these machines, and a laptop with this version. make-systems describes the systems.

    The machines in `others` have the real machine's programs, and no sshd.
    """
    require("root", "debootstrap", "rsync")
    cache = _provide_systems()
    if version in COMMIT_BY_RELEASE:
        download_packages(cache / "packages/python", version, _SYSTEM_PYTHON)
    systems = {name: cache / ("bare" if name in bare else "prepared") for name in names}
    systems["laptop"] = cache / "laptop"
    with closing(Machines([*systems, *others], [cache / "packages"], systems)) as machines:
        site = SshSite(machines, others)
        site.install_swarmctl(version)
        try:
            yield site
        except BaseException:
            for name, node in site.nodes.items():
                with suppress(OSError):
                    lines = node.path(LOG).read_text().splitlines()
                    lines = [line for line in lines if " audit " not in line]
                    print(f"Log of {name}:", *lines[-40:], sep="\n")
            raise


def _provide_systems() -> Path:
    """Return the folder that make-systems has filled. It runs again if an input has changed."""
    inputs = (_MAKE_SYSTEMS, "deploy/packages", "requirements.txt", "tools/wheel/requirements.txt")
    recipe = b"".join((ROOT / path).read_bytes() for path in inputs)
    folder = _CACHE / "systems"
    stamp = folder / hashlib.sha256(recipe).hexdigest()
    _CACHE.mkdir(mode=0o700, exist_ok=True)
    with (_CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists():
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            subprocess.run([_MAKE_SYSTEMS], cwd=folder, check=True)
            stamp.touch()
    return folder
