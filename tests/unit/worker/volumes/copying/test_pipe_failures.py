"""Programs that share their pipes all learn why a pipe has failed."""

from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from swarm import api
from swarm.worker.volumes.copying.pipe import Pipes
from swarm.worker.volumes.outcome import StepFailed


async def test_failure_reaches_each_program_that_was_running(tmp_path: Path) -> None:
    ends = [api.PipeEnd(error="Node b is full."), *[api.PipeEnd()] * 3]
    pipes = Pipes(AsyncMock(side_effect=ends), tmp_path)
    at_start = pipes.failure_count
    for _ in range(2):
        with pytest.raises(StepFailed, match="Node b is full"):
            await pipes.wait(at_start)
    assert await pipes.wait(pipes.failure_count)
    assert await pipes.wait()
