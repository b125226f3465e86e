"""Tests that a short `make torture` run works and always cleans up after itself."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from tests.support.needs import needs
from tests.support.paths import ROOT
from tests.support.torture.plan import Kind
from tests.support.waiting import until

pytestmark = needs("root", "ip")


@pytest.fixture
def folder() -> Iterator[Path]:
    """Yield a temporary directory whose path is short enough for Unix sockets."""
    made = Path(tempfile.mkdtemp(prefix="swt"))
    yield made
    shutil.rmtree(made, ignore_errors=True)


def start(folder: Path, *words: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "tests.support.torture", "--out", str(folder / "out"), *words],
        cwd=ROOT,
        env={**os.environ, "TMPDIR": str(folder)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def left_of(folder: Path) -> Sequence[str]:
    """Return the processes, mounts and loop devices that refer to the folder."""
    found = subprocess.run(["losetup", "-a"], capture_output=True, text=True, check=True)
    lines = found.stdout.splitlines() + Path("/proc/self/mountinfo").read_text().splitlines()
    for entry in Path("/proc").iterdir():
        try:
            lines.append(os.fsdecode((entry / "cmdline").read_bytes().replace(b"\0", b" ")))
        except OSError:
            continue
    return [line for line in lines if f"{folder}/" in line]


def test_client_history_under_faults_is_linearizable(folder: Path) -> None:
    run = start(folder, "--minutes", "0.5", "--seed", "5")
    said, _ = run.communicate()
    assert run.returncode == 0, said
    figures = json.loads(said.splitlines()[-1])
    assert figures["violations"] == 0
    assert figures["linearizable"]
    assert figures["missing_writes"] == 0
    assert figures["acknowledged_writes"] >= 50
    assert sum(figures["faults"].values()) >= 5
    assert set(figures["faults"]) <= {str(kind) for kind in Kind}
    assert figures["restarts"] >= 1
    assert left_of(folder) == []


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_interrupted_run_leaves_nothing_behind(folder: Path, number: int) -> None:
    run = start(folder, "--minutes", "5", "--seed", "6")
    history = folder / "out" / "history.jsonl"
    until(lambda: history.exists() and history.stat().st_size, 60, "clients are at work")
    assert left_of(folder) != []
    run.send_signal(number)
    run.communicate()
    assert run.returncode != 0
    until(lambda: left_of(folder) == [], 20, "nothing is left")
