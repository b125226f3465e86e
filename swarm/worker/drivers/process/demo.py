"""The demo runtime, which a node falls back to if it can't run containers.

It runs our own stand-in for the demo image as a plain process. It never runs a user's command,
because that command was written for a container and would act on the user's own files.
"""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy
from dataclasses import replace

from swarm.model.containers.isolation import find_foreign_code
from swarm.model.nodes.runtimes import DEMO_RUNTIME, needs_containers_message
from swarm.worker.drivers.process.demo_server import INERT_PREFIX
from swarm.worker.drivers.process.runtime import ProcessRuntime
from swarm.worker.runtime.driver import (
    Capabilities,
    Contents,
    ExecOptions,
    ExecProcess,
    RuntimeRefused,
    TaskRun,
)


class DemoRuntime(ProcessRuntime):
    name = DEMO_RUNTIME
    capabilities = Capabilities(runs_only_demo=True)

    async def probe(self) -> str:
        # The process runtime's test task is a command, which this runtime would refuse.
        return ""

    async def prepare(self, run: TaskRun) -> Sequence[str]:
        if code := find_foreign_code(run.container):
            raise _refuse(f"run {code}")
        # Variables such as LD_PRELOAD would make our server load foreign code.
        container = deepcopy(run.container)
        container.env[:] = [INERT_PREFIX + variable for variable in container.env]
        return await super().prepare(replace(run, container=container))

    async def exec(self, task_id: str, options: ExecOptions) -> ExecProcess:  # noqa: ARG002
        raise _refuse("run commands")

    async def exec_detached(self, task_id: str, options: ExecOptions) -> None:  # noqa: ARG002
        raise _refuse("run commands")

    async def contents(self, task_id: str) -> Contents:  # noqa: ARG002
        raise _refuse("copy files or list processes")


def _refuse(action: str) -> RuntimeRefused:
    return RuntimeRefused(needs_containers_message(action))
