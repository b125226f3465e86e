"""Tests for commands that run in a task's container."""

import subprocess
from pathlib import Path

from swarm.worker.drivers.oci.execution import Container


def test_crun_gets_the_oom_score_of_the_task(tmp_path: Path):
    (tmp_path / "config.json").write_text('{"process": {"oomScoreAdj": 1000}}')
    crun = ("sh", "-c", "cat /proc/self/oom_score_adj")
    command = Container(crun, "t1", tmp_path, ()).wrap_program()
    assert subprocess.check_output(command) == b"1000\n"
