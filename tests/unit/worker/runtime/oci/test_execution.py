"""Tests for commands that run in a task's container."""

from pathlib import Path

from swarm.worker.runtime.oci.execution import Container, start_check


async def test_crun_gets_the_oom_score_of_the_task(tmp_path: Path):
    (tmp_path / "config.json").write_text('{"process": {"oomScoreAdj": 1000}}')
    crun = ("sh", "-c", "cat /proc/self/oom_score_adj")
    process = await start_check(Container(crun, "t1", tmp_path, ()), ["true"])
    assert [line.data async for line in process.output()] == [b"1000\n"]
    await process.close()
