"""The demo runtime never runs a user's command on the machine."""

from pathlib import Path
from unittest import mock

import pytest

from swarm.worker.drivers.process.demo import DemoRuntime
from swarm.worker.drivers.process.demo_server import render_page
from swarm.worker.runtime.driver import ExecOptions, RuntimeRefused
from tests.support.agent.runtimes import make_run


@pytest.mark.parametrize(
    ("image", "fields"),
    [
        ("alpine", {"args": ["true"]}),
        ("swarm/demo", {"command": ["true"]}),
        ("swarm/demo", {"health_check": {"test": ["CMD", "true"]}}),
    ],
)
async def test_task_with_a_command_is_refused(tmp_path: Path, image: str, fields: dict):
    with pytest.raises(RuntimeRefused, match=r"no container runtime.*sudo"):
        await DemoRuntime(tmp_path).prepare(make_run("t", "t", image, **fields))


async def test_exec_and_copy_are_refused(tmp_path: Path):
    runtime, options = DemoRuntime(tmp_path), ExecOptions(("true",))
    calls = runtime.exec("t", options), runtime.exec_detached("t", options), runtime.contents("t")
    for call in calls:
        with pytest.raises(RuntimeRefused, match="no container runtime"):
            await call


async def test_variables_are_shown_but_do_not_reach_the_loader(tmp_path: Path):
    runtime = DemoRuntime(tmp_path)
    await runtime.prepare(make_run("t", "t", "swarm/demo", env=["LD_PRELOAD=./evil.so"]))

    variables = dict(item.split("=", 1) for item in runtime.task_dir("t").read_run()["env"])
    assert "LD_PRELOAD" not in variables
    with mock.patch.dict("os.environ", variables):
        assert b"\nLD_PRELOAD=./evil.so\n" in render_page()
