"""Runs a step on many machines, shows its progress, and collects all problems."""

from __future__ import annotations

import shutil
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Lock

import click

from swarm.cli.framework.errors import EXIT_INTERRUPTED, CliError, print_warnings
from swarm.cli.output.progress import ProgressDisplay
from swarm.client import SwarmError
from swarm.client.endpoints import SshAddress
from swarm.client.machines.machine import Machine, Target
from swarm.client.ssh import close_connections
from swarm.model.text import join_names

_PARALLEL_MACHINES = 5


class Fleet:
    """The machines of the current command. Their connections end with it."""

    def __init__(self) -> None:
        width = shutil.get_terminal_size().columns
        self._display = ProgressDisplay(sys.stderr, tty=sys.stderr.isatty(), width=width)
        self._line_by_machine: dict[Machine, str] = {}
        self._names_by_warning = defaultdict[str, list[str]](list)
        self._lock = Lock()
        click.get_current_context().call_on_close(close_connections)

    def survey(self, addresses: Iterable[SshAddress]) -> tuple[list[Machine], list[str]]:
        """Log in and look. Return the machines that have answered, and the others' problems."""
        machines: list[Machine] = []
        problems: list[str] = []
        # The logins come one by one, because ssh may ask questions.
        for address in addresses:
            click.echo(f"Looking at {address}", err=True)
            machine = Machine(address, self._show)
            try:
                machine.connect()
                machines.append(machine)
            except SwarmError as error:
                problems.append(error.message)
        surveyed: set[Machine] = set()

        def take_survey(machine: Machine) -> None:
            machine.take_survey()
            surveyed.add(machine)

        problems += self.run(machines, take_survey)
        return [machine for machine in machines if machine in surveyed], problems

    def run(self, machines: Iterable[Machine], step: Callable[[Machine], object]) -> list[str]:
        """Run a step on a few machines at a time, and return the errors."""

        def attempt(machine: Machine) -> str:
            try:
                step(machine)
            except SwarmError as error:
                return f"{machine.name}: {error.reason}"
            finally:
                self._show(machine, "")
            return ""

        threads = ThreadPoolExecutor(_PARALLEL_MACHINES)
        try:
            problems = [problem for problem in threads.map(attempt, machines) if problem]
        except KeyboardInterrupt:
            advice = "Machines finish the step that they have begun. The next run continues."
            self._display = ProgressDisplay(sys.stderr, tty=False, quiet=True)
            raise CliError(f"\nInterrupted. {advice}", EXIT_INTERRUPTED) from None
        finally:
            # After Ctrl-C, the running steps end when the command closes its connections.
            threads.shutdown(wait=False, cancel_futures=True)
        warnings = self._names_by_warning
        print_warnings(f"{join_names(sorted(names))}: {text}" for text, names in warnings.items())
        warnings.clear()
        return problems

    def install(self, machines: Iterable[Machine], *flags: str) -> list[str]:
        """Run install.sh, and return the errors."""
        return self.run(machines, lambda one: self.warn(one, one.install(*flags)))

    def warn(self, machine: Machine, warnings: Iterable[str]) -> None:
        """Note a step's warnings. `run` prints each once, when all machines are done."""
        for warning in warnings:
            self._names_by_warning[warning].append(machine.name)

    def test_ports(
        self, own: Mapping[Machine, Sequence[Target]], others: Sequence[Target] = ()
    ) -> list[str]:
        """Return the problems that machines have with each other's ports, or with `others`."""
        names_by_target = defaultdict[Target, list[str]](list)
        targets = [*others, *(target for some in own.values() for target in some)]

        def dial(machine: Machine) -> None:
            for target in machine.list_closed([one for one in targets if one not in own[machine]]):
                names_by_target[target].append(machine.name)

        with ExitStack() as listeners:
            problems = self.run(own, lambda one: listeners.enter_context(one.listen(own[one])))
            problems = problems or self.run(own, dial)
        return problems + [
            f"{join_names(sorted(names))} can't reach {target.port} of {target.name} at "
            f"{target.host}. Open it in the firewall, or check the node's --advertise-addr."
            for target, names in sorted(names_by_target.items())
        ]

    def _show(self, machine: Machine, activity: str) -> None:
        with self._lock:
            self._line_by_machine[machine] = activity and f"{machine.name}: {activity}"
            self._display.update_lines(sorted(filter(None, self._line_by_machine.values())))
