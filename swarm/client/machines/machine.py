"""The steps that run on one machine. They use only deploy/install.sh and the node's swarmctl."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

from swarm.client.endpoints import SshAddress
from swarm.client.errors import SwarmError
from swarm.client.machines import software
from swarm.client.machines.survey import Port, Survey, parse_survey
from swarm.client.ssh import ScriptError, get_connection
from swarm.model.quoting import join_words

SSH_LABEL = "swarm.ssh"
"""The node's label with its SSH address. Only an admin can set it, and the node itself can't."""

_CONNECT_S = 30
# swarmctl must talk to this machine, whichever context its root has chosen.
_PRELUDE = """cd /
unset SWARM_HOST SWARM_TOKEN SWARM_LOCAL_DIR
export SWARM_CONTEXT=default PATH="/usr/local/bin:$PATH:/usr/sbin:/sbin"
"""
# The scripts announce each long step with one of these words.
_LONG_STEPS = ("Installing ", "Restarting ", "Starting ", "Waiting ")
# This is install.sh's lock. The step of a command that was killed may still hold it.
_LOCK = """if [ -e /run/swarm-install.lock ]; then
    exec 9</run/swarm-install.lock
    flock -n 9 || { echo Waiting for an earlier run to finish; flock 9; }
fi
"""
# Some machines don't run programs in /tmp.
_INSTALL = """read -r unlock_key
mkdir -p /opt
folder=$(mktemp -d /opt/swarm-install.XXXXXX)
trap 'rm -rf "$folder"' EXIT
tar -xzmf - -C "$folder"
"$folder/deploy/install.sh" --wheel "$folder"/*.whl "$@"
if [ -n "$unlock_key" ] && swarmctl info | grep -qx ' Swarm: locked'; then
    echo "$unlock_key" | swarmctl swarm unlock
fi
"""
_CREATE_CLUSTER = """label=$1
shift
swarmctl swarm init "$@" >/dev/null
swarmctl node update --label-add "$label" "$(swarmctl info --format '{{.ID}}')"
"""
_CREATE_ADMIN = """
if [ "$(swarmctl user inspect --format '{{.Spec.Role}}' "$1" 2>&1)" = admin ]; then
    swarmctl user token create --description "swarmctl init" "$1"
else
    swarmctl user create --role admin --description "swarmctl init" "$1"
fi
"""
_PYTHON = """program=$(readlink -f /usr/local/bin/swarmctl)
"${program%/*/*}/bin/python" -I -S -c "$@"
"""


class Target(NamedTuple):
    """A port that other nodes must reach. `name` is the hostname of its node."""

    name: str
    host: str
    port: Port

    def to_argument(self) -> str:
        return f"{self.port.protocol},{self.host},{self.port.number}"


class Machine:
    """A machine that we log in to. Failed steps raise SwarmError.

    Call `connect` and `take_survey` first. Long steps tell `report` what they are doing.
    """

    survey: Survey

    def __init__(self, address: SshAddress, report: Callable[[Machine, str], None]) -> None:
        self.address = address
        self.name = address.host
        self._report = report
        self._connection = get_connection(address)

    def report(self, activity: str) -> None:
        self._report(self, activity)

    def connect(self) -> None:
        self._connection.open(_CONNECT_S)

    def take_survey(self) -> None:
        lines = self._run(_LOCK + _read("survey.sh"), software.read_script("deploy/python"))
        self.survey = parse_survey(lines, time.time())
        self.name = self.survey.hostname

    def install(self, *flags: str, unlock_key: str = "") -> list[str]:
        """Run install.sh with our software, unlock the node, and return the warnings."""
        self.report("Running the installer")
        stdin = f"{unlock_key}\n".encode() + software.pack_release()
        try:
            lines = self._run(_INSTALL, *flags, stdin=stdin)
        except ScriptError as error:
            # If the script explains its failure, leave out the steps that have worked.
            raise SwarmError(error.message.rpartition("    install.sh: ")[2]) from None
        return [one.removeprefix("Warning: ") for one in lines if one.startswith("Warning: ")]

    def create_cluster(self, flags: Sequence[str]) -> None:
        """Run `swarmctl init`, and label the node in the same step."""
        self.report("Creating the cluster")
        self._run(_LOCK + _CREATE_CLUSTER, f"{SSH_LABEL}={self.address}", *flags)
        self.take_survey()

    def join_cluster(self, token: str, managers: Sequence[str], flags: Sequence[str]) -> None:
        self.report("Joining the cluster")
        script = f'{_LOCK}swarmctl swarm join --token - "$@"'
        self._run(script, *flags, "--", ",".join(managers), stdin=f"{token}\n".encode())
        self.take_survey()

    def create_admin(self, name: str) -> str:
        """Create an admin unless it exists, and return a new token."""
        return "".join(self._run(_CREATE_ADMIN, name)[-1:])

    def run_swarmctl(self, *words: str) -> list[str]:
        return self._run('swarmctl "$@"', *words)

    def check(self) -> tuple[list[str], list[str]]:
        """Run `swarmd check`, and return its warnings and its problems."""
        self.report("Checking the machine")
        script = 'swarmd --config /etc/swarm/swarmd.toml --advertise-addr "$1" check'
        try:
            return _list_findings(self._run(script, self.survey.node_address), "warning"), []
        except ScriptError as error:
            problems = _list_findings(error.lines, "problem") or [error.message]
            return _list_findings(error.lines, "warning"), problems

    def has_caught_up(self) -> bool:
        """Return True if this manager answers a read, for which it needs all committed changes."""
        try:
            self._run("swarmctl network ls >/dev/null")
        except ScriptError:
            return False
        return True

    def listen(self, targets: Iterable[Target]) -> AbstractContextManager[None]:
        """Answer `list_closed` on these ports, unless a program already has them."""
        arguments = map(Target.to_argument, targets)
        return self._connection.hold(
            _to_script(_PYTHON, _read("port_probe.py"), "listen", *arguments)
        )

    def list_closed(self, targets: Sequence[Target]) -> list[Target]:
        """Return the targets that this machine can't reach."""
        self.report("Testing the ports of the other nodes")
        lines = self._run(
            _PYTHON, _read("port_probe.py"), "dial", *map(Target.to_argument, targets)
        )
        return [target for target in targets if target.to_argument() in lines]

    def _run(self, script: str, *arguments: str, stdin: bytes = b"") -> list[str]:
        self.connect()  # The connection may have been dropped while other machines worked.
        return self._connection.run(_to_script(script, *arguments), stdin, self._report_long_step)

    def _report_long_step(self, line: str) -> None:
        if line.startswith(_LONG_STEPS):
            self.report(line)


def _to_script(script: str, *arguments: str) -> str:
    return f"{_PRELUDE}set -- {join_words(arguments)}\n{script}"


def _read(name: str) -> str:
    return Path(__file__).with_name(name).read_text()


def _list_findings(lines: Iterable[str], severity: str) -> list[str]:
    return [line.split(maxsplit=2)[-1] for line in lines if line.startswith(f"{severity} ")]
