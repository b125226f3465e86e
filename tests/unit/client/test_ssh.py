"""SSH connections leave no folder behind."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.waiting import until

KILLED_CLIENT = """
import signal
from unittest.mock import Mock
from swarm.client.ssh import SshConnection
connection = SshConnection(Mock(to_arguments=list))
connection._start_master(1)
print(connection._folder, flush=True)
signal.raise_signal(signal.SIGTERM)
"""


def test_folder_is_removed_after_sigterm(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "ssh").write_text("#!/bin/sh\n")
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    done = subprocess.run([sys.executable, "-c", KILLED_CLIENT], capture_output=True, text=True)
    assert done.returncode == -signal.SIGTERM
    until(lambda: not Path(done.stdout.strip()).exists(), saying="the folder is removed")
