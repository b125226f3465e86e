"""Runs the agent as a child process, so that container work never blocks Raft's event loop.

swarmd and the agent (`swarm.worker.main`) exchange JSON lines over the agent's stdin and stdout.
The agent exits when its stdin closes, and its tasks keep running.
"""

import asyncio
import contextlib
import json
import logging
import sys
from collections.abc import Callable
from enum import Enum
from typing import Any

from swarm.model.limits import HANG_TIMEOUT_S

log = logging.getLogger(__name__)

_BACKOFF_FIRST_S = 0.2
_BACKOFF_MAX_S = 5.0
# A stopping agent is killed if it makes no progress for this long, after all grace periods.
_STOP_TIMEOUT_S = 60.0


class Stop(Enum):
    """The ways to stop the agent. Each value is the agent's command."""

    SILENTLY = "stop"  # Tasks keep running.
    RESTART = "restart"  # Tasks keep running, and the managers are asked not to replace them.
    SHUTDOWN = "shut_down"  # Tasks stop, and their containers and logs stay.
    LEAVE = "stop_all"  # Tasks are removed.


async def spawn_agent() -> asyncio.subprocess.Process:
    """Start an agent, which loads its code and then waits for its configuration. Raise OSError."""
    return await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-m", "swarm.worker.main"),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        limit=1 << 20,
    )


class AgentProcess:
    """Runs the agent, restarts it when it dies, and passes its events to `on_event`.

    The first run uses `waiting`, which is a process from `spawn_agent`.
    """

    def __init__(
        self,
        config: dict[str, Any],
        on_event: Callable[[dict[str, Any]], None],
        waiting: asyncio.subprocess.Process | None = None,
    ) -> None:
        self._config = config
        self._waiting = waiting
        self._on_event = on_event
        self._process: asyncio.subprocess.Process | None = None
        self._supervisor: asyncio.Task[None] | None = None
        self._stopping = asyncio.Event()
        self._how_to_stop = Stop.SILENTLY
        # True from when we ask the agent to stop all tasks until it reports the result.
        self._has_tasks_to_stop = False
        # Maps the id of each stopping task to the event loop time at which its grace period ends.
        self._tasks_end_at: dict[str, float] = {}
        self._progress_at = 0.0
        self._is_starting = True  # The agent's process hasn't sent an event yet.
        self._failure = ""

    def start(self) -> None:
        self._supervisor = asyncio.create_task(self._supervise(), name="agent")

    def set_managers(self, addresses: list[str]) -> None:
        self._config["managers"] = addresses
        self._send_command({"cmd": "managers", "addresses": addresses})

    def change_settings(self, settings: dict[str, Any]) -> None:
        """Send changed settings to the agent, and keep them for its next restart."""
        self._config |= settings
        self._send_command({"cmd": "settings", "settings": settings})

    def set_bundle(self, bundle: dict[str, str]) -> None:
        """Send the node's renewed certificate and key to the agent."""
        self._config["bundle"] = bundle
        self._send_command({"cmd": "renewed", "bundle": bundle})

    async def stop(self, how: Stop = Stop.SILENTLY) -> None:
        """Stop the agent, and wait for as long as it makes progress."""
        self._how_to_stop = how
        self._has_tasks_to_stop = how in (Stop.SHUTDOWN, Stop.LEAVE)
        self._stopping.set()
        self._send_command({"cmd": how.value})
        if self._supervisor is None:
            return
        self._progress_at = asyncio.get_running_loop().time()
        if self._has_tasks_to_stop and self._is_starting:
            self._progress_at += HANG_TIMEOUT_S
        while not self._supervisor.done() and (left_s := self._time_left_s()) > 0:
            await asyncio.wait({self._supervisor}, timeout=min(left_s, _STOP_TIMEOUT_S))
        if not self._supervisor.done():
            log.warning("The agent doesn't stop and is killed. Its tasks may still be running.")
            self._has_tasks_to_stop = False
            if self._process is not None and self._process.returncode is None:
                self._process.kill()
            await self._supervisor

    def _time_left_s(self) -> float:
        awaited = self._tasks_end_at.values() if self._has_tasks_to_stop else ()
        deadline = max([self._progress_at, *awaited]) + _STOP_TIMEOUT_S
        return deadline - asyncio.get_running_loop().time()

    async def _supervise(self) -> None:
        backoff_s = _BACKOFF_FIRST_S
        # A waiting process must hear of a stop too.
        while self._waiting or not self._is_finished():
            started = asyncio.get_running_loop().time()
            code = await self._run_once()
            if self._is_finished():
                return
            if not self._failure:
                log.warning("The agent ended with exit code %d. It is restarted.", code)
            if asyncio.get_running_loop().time() - started > _BACKOFF_MAX_S:
                backoff_s = _BACKOFF_FIRST_S
            if self._stopping.is_set():
                await asyncio.sleep(backoff_s)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(backoff_s):
                    await self._stopping.wait()
            backoff_s = min(2 * backoff_s, _BACKOFF_MAX_S)

    def _is_finished(self) -> bool:
        """Return True if the agent should not be restarted.

        An agent that dies while stopping its tasks is restarted, because only an agent can stop
        them.
        """
        return self._stopping.is_set() and not self._has_tasks_to_stop

    async def _run_once(self) -> int:
        waiting, self._waiting = self._waiting, None
        try:
            self._process = (
                waiting if waiting and waiting.returncode is None else await spawn_agent()
            )
        except OSError as error:
            # The machine is probably out of memory, processes or file descriptors, so a retry may
            # succeed.
            reason = f"cannot start the agent's process ({error.strerror or error})"
            self._handle_event({"event": "failed", "reason": reason})
            return 1
        # The new agent reports the deadlines again. `stop` must not time out before it has.
        if not self._has_tasks_to_stop:
            self._tasks_end_at.clear()
        self._send_command(self._config)
        if self._stopping.is_set():
            self._send_command({"cmd": self._how_to_stop.value})
        stdout = self._process.stdout
        assert stdout is not None
        while line := await stdout.readline():
            try:
                event = json.loads(line)
            except ValueError:
                log.warning("the agent sent something that is not JSON")
            else:
                self._handle_event(event)
        self._is_starting = True
        return await self._process.wait()

    def _handle_event(self, event: dict[str, Any]) -> None:
        """Process an event from the agent. A repeated failure is logged only once."""
        self._is_starting = False
        failure = str(event.get("reason", "")) if event.get("event") == "failed" else ""
        if failure and failure != self._failure:
            log.error("The agent can't work: %s. It tries again.", failure.rstrip("."))
        self._failure = failure
        if event.get("event") == "stopping":
            self._record_stop(str(event["task_id"]), float(event["within_s"]))
        if event.get("event") in ("stopped", "failed"):
            self._has_tasks_to_stop = False
        self._on_event(event)

    def _record_stop(self, task_id: str, within_s: float) -> None:
        now = asyncio.get_running_loop().time()
        if within_s:
            # A retry keeps the first deadline. Otherwise a dead Docker would block a reboot.
            end_at = now + within_s
            self._tasks_end_at[task_id] = min(end_at, self._tasks_end_at.get(task_id, end_at))
        elif self._tasks_end_at.pop(task_id, None):
            self._progress_at = now

    def _send_command(self, command: dict[str, Any]) -> None:
        process = self._process
        if process is None or process.stdin is None or process.returncode is not None:
            return
        try:
            process.stdin.write(json.dumps(command).encode() + b"\n")
        except (BrokenPipeError, ConnectionResetError):
            pass  # the agent is exiting, and the supervisor will notice
