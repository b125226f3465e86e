"""Run every command block of the README and of docs/ as it stands, in its page's order.

A page's commands are run as root on machines of their own (tests/hosts.py): n1, unless the
paragraph before a block says `On **n2**`. A block that can't be run has a comment with the reason
right above it: `<!-- not tested: it needs a domain -->`. $TOKEN holds the last word that the block
before printed, as a reader would paste it.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest
from hosts import Host, Hosts

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
PAGES = [ROOT / "README.md", *(p for p in sorted(DOCS.rglob("*.md")) if "decisions" not in p.parts)]
# This page needs a certificate authority, so https/test_page.py runs it.
HTTPS_PAGE = DOCS / "how-to" / "domain-and-https.md"
# This limit only catches hangs. A block with several rolling updates is slow on a busy machine.
BLOCK_TIMEOUT_S = 240.0
# At most one in this many command blocks may be marked as not tested.
BLOCKS_PER_LEFT_OUT = 8
_FENCE = re.compile(r"^```(\S*)[^\n]*\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_PLACE = re.compile(r"On \*\*(n\d)\*\*")
_NOT_RUN = re.compile(r"<!-- not tested: [^>]{10,} -->$")


@dataclass(frozen=True)
class Block:
    line: int
    host: str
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
        host = place[1] if place else "n1"
        line = text.count("\n", 0, fence.start()) + 1
        found.append(Block(line, host, code, not _NOT_RUN.search(before)))
    return found


class Shell:
    """A root shell that runs all of a page's command blocks for one machine."""

    def __init__(self, host: Host) -> None:
        self._host = host
        environment = {"HOME": "/root", "PATH": os.environ["PATH"], "TERM": "dumb"}
        self._process = subprocess.Popen(
            host.command("bash", "--norc"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=environment,
        )
        self.run("cd /root/swarm", "")

    def run(self, block: str, token: str) -> str:
        """Run a block and return its output. The test fails if any command in it fails."""
        self._host.run("tee", "/tmp/block", stdin=block)
        stdin, stdout = self._process.stdin, self._process.stdout
        assert stdin is not None
        assert stdout is not None
        given = f"TOKEN={shlex.quote(token)}"
        stdin.write(f"{given}; set -eo pipefail; . /tmp/block </dev/null; echo '<end>'\n")
        stdin.flush()
        # Only cutting the power kills every process that might keep the pipe open.
        timer = threading.Timer(BLOCK_TIMEOUT_S, self._host.cut_power)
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


def installed_hosts(names: Sequence[str]) -> Hosts:
    """Start fresh machines with a checkout of this project, and its packages where pip puts them.

    Skips the test if this isn't root.
    """
    if os.geteuid() != 0:
        pytest.skip("network namespaces and mounts take root")
    made = Hosts(names)
    for host in made.all.values():
        host.run("ln", "-s", sys.prefix, "/opt/swarm")
        host.run("ln", "-s", str(ROOT), "/root/swarm")
        for name in ("swarmctl", "swarmd"):
            host.run("ln", "-sf", f"/opt/swarm/bin/{name}", f"/usr/local/bin/{name}")
    return made


@pytest.fixture
def machines(request: pytest.FixtureRequest) -> Iterator[Hosts]:
    made = installed_hosts(
        sorted({block.host for block in blocks_of(request.getfixturevalue("page"))})
    )
    yield made
    made.close()


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "page",
    [page for page in PAGES if page != HTTPS_PAGE and any(b.is_run for b in blocks_of(page))],
    ids=lambda p: p.name,
)
def test_commands_of_each_docs_page_work(page: Path, machines: Hosts) -> None:
    run_blocks(blocks_of(page), machines)


def run_blocks(blocks: Sequence[Block], machines: Hosts) -> None:
    """Run the blocks that are tested, in one new shell on each machine."""
    shells: dict[str, Shell] = {}
    said = ""
    try:
        for block in blocks:
            if not block.is_run:
                continue
            if block.host not in shells:
                shells[block.host] = Shell(machines.all[block.host])
            token = (said.split() or [""])[-1]
            said = shells[block.host].run(block.text, token)
    finally:
        for shell in shells.values():
            shell.close()


def test_few_docs_code_blocks_are_skipped() -> None:
    blocks = [(page.name, block) for page in PAGES for block in blocks_of(page)]
    left_out = [(name, block.line) for name, block in blocks if not block.is_run]
    assert len(left_out) <= len(blocks) / BLOCKS_PER_LEFT_OUT, left_out
