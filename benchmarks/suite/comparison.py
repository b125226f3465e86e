"""Let the systems and their interfaces take turns at the same work."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from benchmarks.report import SWARM, Report, Row
from benchmarks.suite.inputs import BASE, Inputs
from benchmarks.suite.systems import DOCKER, SWARMCTL, System

SDK, API, DASHBOARD = "the SDK", "Docker's API", "the dashboard"
# An input of this size gets only one round.
_LARGE_MB = 100

Work = Callable[[System], object]
# A turn returns one sample.
Turn = Callable[[], float]


def _do_nothing(_system: System) -> None:
    pass


@dataclass
class Comparison:
    inputs: Inputs
    rounds: int
    runtimes: Sequence[str]
    report: Report
    # The peer comes first.
    systems: Sequence[System] = field(default_factory=list[System])

    def on_first_runtime(self) -> Comparison:
        """Return a comparison for work that no runtime takes part in."""
        return replace(self, systems=self.systems[:2])

    def for_size(self, megabytes: int) -> Comparison:
        return replace(self, rounds=1) if megabytes >= _LARGE_MB else self

    def run_everywhere(self, script: str) -> None:
        for system in self.systems:
            system.run(script)

    def load_base(self) -> None:
        """Give each system the small image `BASE`. Docker Swarm needs it on each node."""
        self.inputs.write_image(BASE, 1)
        for system in self.systems:
            for node in system.nodes if system.is_peer else system.nodes[:1]:
                system.run("$CLI load -i image.tar", node=node)
            system.run(f"$CLI run --rm {BASE} true; docker ps")

    def take_turns(self, what: str, unit: str, turn_by_name: Mapping[str, Turn]) -> None:
        rows = [Row(what, name, unit, []) for name in turn_by_name]
        for _ in range(self.rounds):
            for row in rows:
                row.values.append(turn_by_name[row.system]())
        for row in rows:
            self.report.add(row)

    def list_ways(self, interfaces: Sequence[str], peers: str) -> list[tuple[str, System, str]]:
        """Return the name, the system and the interface of each turn. The peer uses `peers`."""
        peer, *ours = self.systems
        ways = [(f"{one} {system.name}", system, one) for system in ours for one in interfaces]
        return [(SWARM, peer, peers), *ways]

    def time_systems(
        self, what: str, work: Work, before: Work = _do_nothing, rounds: int = 0
    ) -> None:
        """Time work for which each system uses its own command."""
        ways = self.list_ways([SWARMCTL], DOCKER)
        turns = {name: partial(_time_work, system, work, before) for name, system, _ in ways}
        replace(self, rounds=rounds or self.rounds).take_turns(what, "s", turns)

    def time_command(
        self, what: str, script: str, expected: object = "", before: Work | str = ""
    ) -> None:
        """Time a script with swarmctl and with `docker` as $CLI. Its output must have `expected`.

        `before` prepares each turn, and isn't timed.
        """

        def run(program: str, system: System) -> None:
            if str(expected) not in (output := system.run(script, program)):
                raise RuntimeError(f"{program} {system.name}: {script} printed {output!r}")

        prepare = partial(System.run, script=before) if isinstance(before, str) else before
        turns = {
            name: partial(_time_work, system, partial(run, program), prepare)
            for name, system, program in self.list_ways([SWARMCTL, DOCKER], DOCKER)
        }
        self.take_turns(what, "s", turns)

    def time_calls(
        self,
        what: str,
        work_by_interface: Mapping[str, Work],
        expected: object,
        before: Work = _do_nothing,
    ) -> None:
        """Time calls on open connections, which must return `expected`. The peer uses its API."""

        def call(interface: str, system: System) -> None:
            if (result := work_by_interface[interface](system)) != expected:
                raise RuntimeError(f"{interface} {system.name}: {what} returned {result!r}")

        def connect(interface: str, system: System) -> None:
            if interface == DASHBOARD:
                system.tab.reload()
            elif interface == SDK:
                system.client.daemon.info()
            else:
                system.api.call("GET", "/version")
            before(system)

        turns = {
            name: partial(_time_work, system, partial(call, one), partial(connect, one))
            for name, system, one in self.list_ways(list(work_by_interface), API)
        }
        self.take_turns(what, "s", turns)


def _time_work(system: System, work: Work, before: Work) -> float:
    before(system)
    os.sync()  # No system should pay for the writes of another.
    started = time.perf_counter()
    work(system)
    return time.perf_counter() - started
