"""Each call of `cp` starts a new Python, so the copier must import little."""

import subprocess
import sys

import pytest

from swarm.worker.drivers.monitored.contents import copier_command

SLOW = {"dataclasses", "inspect", "swarm.model.limits"}


@pytest.mark.parametrize(
    ("action", "needless"),
    [("stat", {"tarfile", "typing", "pathlib"}), ("read", {"pathlib"}), ("write", set[str]())],
)
def test_action_imports_only_what_it_needs(tmp_path, action, needless) -> None:
    _, *arguments = copier_command({}, action, str(tmp_path))
    command = [sys.executable, "-X", "importtime", *arguments]
    done = subprocess.run(command, input=bytes(1024), capture_output=True, check=True)
    imported = {line.rpartition("|")[2].strip() for line in done.stderr.decode().splitlines()}
    assert "json" in imported
    assert not imported & (SLOW | needless)
