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
from typing import Any

log = logging.getLogger(__name__)

_BACKOFF_FIRST_S = 0.2
_BACKOFF_MAX_S = 5.0
_STOP_TIMEOUT_S = 10.0
# An announcement takes about 0.2 s. This also allows for the election of a new leader.
_ANNOUNCE_TIMEOUT_S = 2.0
# When the agent stops its tasks, it gets this much time on top of their grace periods.
_STOP_TASKS_MARGIN_S = 60.0


class AgentProcess:
    """Runs the agent, restarts it when it dies, and passes its events to `on_event`."""

    def __init__(self, config: dict[str, Any], on_event: Callable[[dict[str, Any]], None]) -> None:
        self._config = config
        self._on_event = on_event
        self._process: asyncio.subprocess.Process | None = None
        self._supervisor: asyncio.Task[None] | None = None
        self._stopping = asyncio.Event()
        self._stop_command: dict[str, Any] = {}
        # True from when we ask the agent to stop all tasks until it reports the result.
        self._has_tasks_to_stop = False
        # Maps the id of each stopping task to the event loop time at which its grace period ends.
        self._tasks_end_at: dict[str, float] = {}
        self._failure = ""
        self._has_session = False
        self._restart_announced = asyncio.Event()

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

    async def announce_restart(self) -> None:
        """Ask the managers for a grace period, and wait briefly until they have stored it."""
        if not self._has_session:
            return
        self._send_command({"cmd": "announce_restart"})
        try:
            async with asyncio.timeout(_ANNOUNCE_TIMEOUT_S):
                await self._restart_announced.wait()
        except TimeoutError:
            log.warning("The managers haven't confirmed the restart. They may replace the tasks.")

    async def stop(self, *, stop_tasks: bool = False) -> None:
        """Stop the agent. Its tasks keep running unless `stop_tasks` is set."""
        self._stop_command = {"cmd": "stop_all" if stop_tasks else "stop"}
        self._has_tasks_to_stop = stop_tasks
        self._stopping.set()
        self._send_command(self._stop_command)
        if self._supervisor is not None:
            await self._wait_for(self._supervisor, stop_tasks=stop_tasks)
            if not self._supervisor.done():
                if stop_tasks:
                    log.warning(
                        "The agent doesn't answer and is killed. Some tasks of this node may "
                        "still be running."
                    )
                self._has_tasks_to_stop = False
                if self._process is not None and self._process.returncode is None:
                    self._process.kill()
                await self._supervisor

    async def _wait_for(self, supervisor: asyncio.Task[None], *, stop_tasks: bool) -> None:
        """Wait for the agent process to exit, with a timeout in case it hangs."""
        clock = asyncio.get_running_loop().time
        began = clock()
        while not supervisor.done():
            if stop_tasks:
                until = max([began, *self._tasks_end_at.values()]) + _STOP_TASKS_MARGIN_S
            else:
                until = began + _STOP_TIMEOUT_S
            if clock() >= until:
                return
            await asyncio.wait({supervisor}, timeout=until - clock())

    async def _supervise(self) -> None:
        backoff_s = _BACKOFF_FIRST_S
        while not self._is_finished():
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
        try:
            self._process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-P", "-m", "swarm.worker.main"),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                limit=1 << 20,
            )
        except OSError as error:
            # The machine is probably out of memory, processes or file descriptors, so a retry may
            # succeed.
            reason = f"cannot start the agent's process ({error.strerror or error})"
            self._handle_event({"event": "failed", "reason": reason})
            return 1
        # the restarted agent will report the tasks' stop deadlines again
        self._tasks_end_at.clear()
        self._send_command(self._config)
        if self._stopping.is_set():
            self._send_command(self._stop_command)
        stdout = self._process.stdout
        assert stdout is not None
        while line := await stdout.readline():
            try:
                event = json.loads(line)
            except ValueError:
                log.warning("the agent sent something that is not JSON")
            else:
                self._handle_event(event)
        self._has_session = False
        return await self._process.wait()

    def _handle_event(self, event: dict[str, Any]) -> None:
        """Process an event from the agent. A repeated failure is logged only once."""
        failure = str(event.get("reason", "")) if event.get("event") == "failed" else ""
        if failure and failure != self._failure:
            log.error("The agent can't work: %s. It tries again.", failure.rstrip("."))
        self._failure = failure
        if event.get("event") == "stopping":
            task_id, within_s = str(event["task_id"]), float(event["within_s"])
            self._tasks_end_at.pop(task_id, None)
            if within_s:
                self._tasks_end_at[task_id] = asyncio.get_running_loop().time() + within_s
        if event.get("event") in ("session", "no_session"):
            self._has_session = event["event"] == "session"
        if event.get("event") == "restart_announced":
            self._restart_announced.set()
        if event.get("event") in ("stopped", "failed"):
            self._has_tasks_to_stop = False
        self._on_event(event)

    def _send_command(self, command: dict[str, Any]) -> None:
        process = self._process
        if process is None or process.stdin is None or process.returncode is not None:
            return
        try:
            process.stdin.write(json.dumps(command).encode() + b"\n")
        except (BrokenPipeError, ConnectionResetError):
            pass  # the agent is exiting, and the supervisor will notice
