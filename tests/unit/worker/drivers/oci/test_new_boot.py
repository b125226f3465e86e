"""Tests for containers that were created before the last reboot."""

from __future__ import annotations

import json
import os
from pathlib import Path

from swarm.worker.drivers.oci.runtime import OciRuntime
from swarm.worker.runtime.driver import Identity
from swarm.worker.runtime.monitor.identity import start_time


async def test_process_with_a_reused_pid_is_not_touched(tmp_path: Path) -> None:
    """After a reboot, runc can mistake a process with the same PID for the container."""
    program = tmp_path / "runc"
    program.write_text(f'#!/bin/sh\necho "$@" >>{tmp_path}/asked\n')
    program.chmod(0o755)
    task, state = tmp_path / "oci/tasks/t1", tmp_path / "oci/containers/t1"
    for folder in (task, state):
        folder.mkdir(parents=True)
    (task / "run.json").write_text(json.dumps({"address": "10.0.0.2"}))
    somebody = {"pid": os.getpid(), "start_time": start_time(os.getpid()), "boot": "another"}
    (task / "monitor.json").write_text(json.dumps(somebody))
    runtime = OciRuntime(Identity("c", "n"), tmp_path / "oci", str(program))
    (found,) = await runtime.list()
    assert found.exit is not None
    assert found.exit.exit_code is None
    assert not (tmp_path / "asked").exists()
    assert not state.exists()
    await runtime.close()
