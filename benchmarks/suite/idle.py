"""What the daemons of an idle manager use, without the system and the containers."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from benchmarks import processes
from benchmarks.report import Report, Row
from benchmarks.suite.comparison import Comparison
from tests.support.networks.lab import Node

# The work of a start must be over before the measurement begins.
_SETTLE_S, _IDLE_S = 5.0, 20.0


def measure(comparison: Comparison) -> None:
    node_by_name = {system.name: system.nodes[0] for system in comparison.systems}
    measure_nodes("an idle node", node_by_name, comparison.report)


def measure_nodes(what: str, node_by_name: Mapping[str, Node], report: Report) -> None:
    daemons = {name: set(_list_daemons(node)) for name, node in node_by_name.items()}
    time.sleep(_SETTLE_S)
    daemons = {
        name: sorted(daemons[name].intersection(_list_daemons(node)))
        for name, node in node_by_name.items()
    }
    before_s = {name: processes.cpu_seconds(pids) for name, pids in daemons.items()}
    time.sleep(_IDLE_S)
    used_s = {name: processes.cpu_seconds(pids) - before_s[name] for name, pids in daemons.items()}
    for name, pids in daemons.items():
        report.add(Row(f"CPU of {what}", name, "%", [100 * used_s[name] / _IDLE_S]))
        report.add(Row(f"memory of {what}", name, "MiB", [processes.joint_mib(pids)]))


def _list_daemons(node: Node) -> Iterator[int]:
    for pid in processes.descendants_of(node.machine.init):
        with suppress(OSError):
            is_own = Path(f"/proc/{pid}/ns/pid").samefile(node.process / "ns/pid")
            name = Path(f"/proc/{pid}/comm").read_text().strip()
            if is_own and name not in ("sshd", "sleep", "docker-registry"):
                yield pid
