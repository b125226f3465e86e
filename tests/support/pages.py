"""Run every command block of the README and of docs/ as it stands, in its page's order.

A page's commands are run as root on machines of their own: n1, unless the
paragraph before a block says `On **n2**`. A block that can't be run has a comment with the reason
right above it: `<!-- not tested: it needs a domain -->`. $TOKEN holds the last word that the block
before printed, as a reader would paste it.

Most guides take a cluster for granted. The comments `<!-- test: create a cluster -->` and
`<!-- test: add the worker n2 -->` (or `the manager`) set one up at their place in the page.

A block that needs SSH belongs to the laptop, and extended/ssh/test_pages.py runs it.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from tests.support.linux.machines import PYTHON, Machine, Machines
from tests.support.paths import EXAMPLES, ROOT

DOCS = ROOT / "docs"
# This page needs a domain and a bucket, so extended/readme runs it.
README = ROOT / "README.md"
# The front page only repeats the README.
PAGES = [README, *sorted(set(DOCS.rglob("*.md")) - {DOCS / "index.md"})]
# This page needs a certificate authority, so e2e/test_https.py and extended/https run it.
HTTPS_PAGE = DOCS / "how-to" / "domain-and-https.md"
# This page needs images from Docker Hub, so extended/monitoring/test_page.py runs it.
MONITOR_PAGE = DOCS / "how-to" / "monitor.md"
# This page needs a Docker Swarm with data, so extended/docker/test_moving_over.py runs it.
MOVING_PAGE = DOCS / "how-to" / "from-docker-swarm.md"
# This page needs Docker and a stack with data, so extended/readme runs it.
LEAVING_PAGE = DOCS / "how-to" / "leave.md"
# This page needs 0.3.0, so extended/recovery/test_older_release.py runs it.
OLDER_RELEASE_PAGE = DOCS / "how-to" / "from-an-older-release.md"
# This limit only catches hangs. A block with several rolling updates is slow on a busy machine.
BLOCK_TIMEOUT_S = 240.0
_FENCE = re.compile(r"^```(\S*)[^\n]*\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_PLACE = re.compile(r"On \*\*(n\d)\*\*")
NEEDS_SSH = re.compile(r"^[^#\n]*(ssh://|cluster upgrade).*\n", re.MULTILINE)
_NOT_RUN = re.compile(r"<!-- not tested: [^>]{10,} -->$")
_SETUP = re.compile(
    r"<!-- test: (?:create a cluster( with a registry)?|add the (manager|worker) (n\d)) -->"
)


@dataclass(frozen=True)
class Block:
    line: int
    machine: str
    text: str
    is_run: bool


def blocks_of(page: Path) -> list[Block]:
    text = page.read_text()
    found: list[Block] = []
    for fence in _FENCE.finditer(text):
        language, code = fence.groups()
        if language not in ("sh", "console"):
            continue
        before = text[: fence.start()].rstrip("\n").rpartition("\n\n")[2]
        place = _PLACE.search(before)
        machine = place[1] if place else "n1"
        if NEEDS_SSH.search(code):
            machine = "laptop"
        line = text.count("\n", 0, fence.start()) + 1
        found.append(Block(line, machine, code, not _NOT_RUN.search(before)))
    return found


def setup_blocks_of(page: Path) -> list[Block]:
    """Return the commands that the page's `<!-- test: ... -->` comments stand for."""
    found: list[Block] = []
    for line, text in enumerate(page.read_text().splitlines(), 1):
        if not (comment := _SETUP.fullmatch(text)):
            continue
        has_registry, role, machine = comment.groups()
        if machine:
            found.append(Block(line, "n1", f"swarmctl join-token --quiet {role}", is_run=True))
            found.append(Block(line, machine, 'deploy/install.sh --join "$TOKEN" n1', is_run=True))
        else:
            setting = "SWARMD_REGISTRY_ADDR=0.0.0.0 " if has_registry else ""
            found.append(Block(line, "n1", f"{setting}deploy/install.sh --init", is_run=True))
    return found


class Shell:
    """A root shell that runs all of a page's command blocks for one machine."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        environment = {
            "HOME": "/root",
            "PATH": os.environ["PATH"],
            "TERM": "dumb",
            "PYTHON": PYTHON,
        }
        self._process = subprocess.Popen(
            machine.command("bash", "--norc"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=environment,
        )
        self.run("cd /root/swarm", "")

    def run(self, block: str, token: str) -> str:
        """Run a block and return its output. The test fails if any command in it fails."""
        self._machine.run("tee", "/tmp/block", stdin=block)
        stdin, stdout = self._process.stdin, self._process.stdout
        assert stdin is not None
        assert stdout is not None
        given = f"TOKEN={shlex.quote(token)}"
        stdin.write(f"{given}; set -eo pipefail; . /tmp/block </dev/null; echo '<end>'\n")
        stdin.flush()
        # Only cutting the power kills every process that might keep the pipe open.
        timer = threading.Timer(BLOCK_TIMEOUT_S, self._machine.cut_power)
        timer.start()
        said = ""
        try:
            # A command's last line of output may lack a newline.
            while not (line := stdout.readline()).endswith("<end>\n"):
                assert line, f"{block}\nfailed, or took {BLOCK_TIMEOUT_S:g} s:\n{said}"
                said += line
        finally:
            timer.cancel()
        return said + line.removesuffix("<end>\n")

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        for stream in (self._process.stdin, self._process.stdout):
            assert stream is not None
            stream.close()


def installed_machines(names: Sequence[str]) -> Machines:
    """Start fresh machines that have this checkout, and its packages where pip puts them.

    Only the first machine has examples/, because a reader deploys from one machine.
    """
    made = Machines(names)
    made.all[names[0]].copy_folder(EXAMPLES)
    for machine in made.all.values():
        install(machine)
    return made


def install(machine: Machine) -> Machine:
    """Give a fresh or rebooted machine this checkout's programs, and return it."""
    machine.run("mkdir", "-p", "/opt/swarm-builds")
    machine.run("ln", "-s", sys.prefix, f"/opt/swarm-builds/{_identify_build()}")
    machine.run("ln", "-s", sys.prefix, "/opt/swarm")
    machine.run("ln", "-s", str(ROOT), "/root/swarm")
    for name in ("swarmctl", "swarmd"):
        machine.run("ln", "-sf", f"/opt/swarm/bin/{name}", f"/usr/local/bin/{name}")
    return machine


@cache
def _identify_build() -> str:
    ask = [sys.executable, ROOT / "deploy/environment.py", "--print-id"]
    return subprocess.check_output(ask, text=True).strip()


def run_page(page: Path) -> None:
    """Run a page's blocks on as many fresh machines as the page names."""
    in_order = sorted(setup_blocks_of(page) + blocks_of(page), key=lambda block: block.line)
    blocks = [block for block in in_order if block.machine != "laptop"]
    with closing(installed_machines(sorted({block.machine for block in blocks}))) as machines:
        run_blocks(blocks, machines)


def run_blocks(blocks: Sequence[Block], machines: Machines) -> None:
    """Run the blocks that are tested, in one new shell on each machine."""
    shells: dict[str, Shell] = {}
    said = ""
    try:
        for block in blocks:
            if not block.is_run:
                continue
            if block.machine not in shells:
                shells[block.machine] = Shell(machines.all[block.machine])
            token = (said.split() or [""])[-1]
            said = shells[block.machine].run(block.text, token)
    finally:
        for shell in shells.values():
            shell.close()
