"""The foreground part of `compose up`: show the output, and stop the services at the end."""

from __future__ import annotations

import math
import signal
import threading
import time
from collections.abc import Callable, Collection, Generator, Sequence
from contextlib import closing
from dataclasses import dataclass, field

import click

from swarm.cli.compose.output import ProjectOutput
from swarm.cli.compose.stop import check_stoppable, stop_services
from swarm.cli.framework.errors import EXIT_INTERRUPTED, CliError, print_warnings, try_each
from swarm.client import Client
from swarm.client.operations.waiting.convergence import quote_log
from swarm.client.operations.waiting.deployment_monitor import DeploymentMonitor
from swarm.client.operations.waiting.service_states import ServiceState, follow_states
from swarm.model.services.tasks import has_exited
from swarm.model.services.updates import is_paused, is_rolling_back


@dataclass
class AttachedUp:
    """Runs `compose up` in the foreground.

    The run ends when the `awaited` services have stopped, when `aborts_on` returns True for one of
    their exit codes, or when the user presses Ctrl-C.

    Services are identified by their full names, such as "shop_web". `names` lists all services to
    follow, including dependencies. `owned` lists the services to stop if the run is aborted. If
    `timeout_s` is set, it overrides their stop grace periods. `before` holds the services'
    states before the deployment.
    """

    client: Client
    before: Sequence[ServiceState]
    output: ProjectOutput
    names: Sequence[str]
    awaited: Collection[str]
    owned: Collection[str]
    aborts_on: Callable[[int], bool]
    exit_code_from: str
    timeout_s: int | None
    _abort_code: int | None = None
    _selected_code: int | None = None
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def run(self) -> int:
        """Stream the services' output until the run ends, and return the command's exit code.

        Raise SwarmError if a service can't start.
        """
        # A shell script starts background jobs with SIGINT ignored. Install the handler explicitly,
        # so that SIGINT still stops the services, as it does in Docker Compose.
        stopping = (signal.SIGINT, signal.SIGTERM)
        previous = {n: signal.signal(n, signal.default_int_handler) for n in stopping}
        try:
            return self._run_until_exit()
        except KeyboardInterrupt:
            click.echo("Gracefully stopping... (press Ctrl+C again to force)", err=True)
            self._stop_owned()
            return EXIT_INTERRUPTED
        finally:
            for number, handler in previous.items():
                signal.signal(number, handler)
            self.output.close()

    def _run_until_exit(self) -> int:
        revisions = {(state.view.service.id, state.view.service.revision) for state in self.before}
        monitor = DeploymentMonitor(self.before, revisions, verify_s=0, checked_since_ns=math.inf)
        with self._follow_states() as changes, quote_log(self.client):
            for states in changes:
                self._show_states(states)
                if self._abort_code is not None:
                    break
                monitor.ingest_states(states, time.time_ns())
                monitor.check_services(state.name for state in states if self._is_judged(state))
                if all(state.is_stopped for state in states if state.name in self.awaited):
                    return 0
        click.echo("Aborting on container exit...", err=True)
        self._stop_owned()
        return self._selected_code if self._selected_code is not None else self._abort_code or 0

    def _follow_states(self) -> closing[Generator[list[ServiceState]]]:
        views = self.client.services.get_existing(self.names)
        return closing(follow_states(self.client, [view.service.id for view in views]))

    def _is_judged(self, state: ServiceState) -> bool:
        """Return True until the service has run, or if its update has failed.

        Any other exit of a container is only shown, as in Docker Compose.
        """
        service = state.view.service
        was_running = any(old.name == state.name and old.running_tasks for old in self.before)
        if was_running and (is_paused(service) or is_rolling_back(service)):
            return True
        tasks = (task for task in state.tasks if task.revision == service.task_revision)
        return not any(task.running_at_ns or has_exited(task) for task in tasks)

    def _show_states(self, states: Sequence[ServiceState]) -> None:
        with self._lock:
            exits = self.output.update(states)
        for state, task in exits:
            code = task.status.container.exit_code
            if self._abort_code is None and state.name in self.awaited and self.aborts_on(code):
                self._abort_code = code
            if self._selected_code is None and state.name == self.exit_code_from:
                self._selected_code = code

    def _stop_owned(self) -> None:
        try:
            warnings = stop_services(
                self.client, self._read_owned(), self.timeout_s, on_exit=self._show_states
            )
        except KeyboardInterrupt:
            warnings = stop_services(
                self.client, self._read_owned(), 0, "SIGKILL", self._show_states
            )
        print_warnings(warnings)
        owned = {state.name: state for state in self._read_owned()}
        try:
            try_each(owned, lambda name: check_stoppable(owned[name]))
        except CliError as error:
            click.echo(error.message, err=True)

    def _read_owned(self) -> list[ServiceState]:
        with self._follow_states() as changes:
            states = next(changes)
        self._show_states(states)
        return [state for state in states if state.name in self.owned]
