"""Measure how long a busy database is down while it moves to another node.

PostgreSQL has 100 MB of tables under pgbench, and other files in its volume. The sender's link is
limited. A drain with --move-volumes is compared with stopping the service, copying the volumes, and
starting it again. The downtime is the longest time between two acknowledged commits.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable

from benchmarks.report import OURS, Report, Row, run_benchmark
from tests.support.networks.lab import Lab, Node, start_lab
from tests.support.volumes.database import VOLUMES, Database
from tests.support.volumes.transfers import find_volume, limit_upload

_BY_HAND = "stop, copy, start"


def drain(lab: Lab, home: Node, _other: Node) -> None:
    lab.swarmctl(f"node update -q --availability drain --move-volumes {home.name}")
    lab.swarmctl(f"node update --availability active {home.name}")


def move_stopped(lab: Lab, _home: Node, other: Node) -> None:
    lab.swarmctl("service scale -d db=0")
    lab.wait_for_tasks("db", 0)
    lab.swarmctl(f"volume move --to {other.name} db")
    lab.swarmctl("service scale db=1")


def measure_downtime_s(
    database: Database, rate: str, move: Callable[[Lab, Node, Node], None]
) -> float:
    lab, home = database.lab, database.find_node()
    (other,) = (node for node in lab.nodes[1:] if node != home)
    with database.loaded() as load, limit_upload(home, rate):
        started = time.monotonic()
        move(lab, home, other)
        load.await_commit()
    assert database.find_node() == other
    database.check_sound(load.time_by_commit)
    return load.find_longest_gap_s(started)


def measure(arguments: argparse.Namespace, report: Report) -> None:
    with start_lab(managers=1, workers=2) as lab:
        database = Database(lab)
        database.create_service()
        database.fill()
        other_files = f"{find_volume(lab, VOLUMES[0]).mountpoint}/other"
        database.find_node().shell(f"head -c {arguments.megabytes}MB /dev/urandom >{other_files}")
        for system, move in ((OURS, drain), (_BY_HAND, move_stopped)):
            times = [
                measure_downtime_s(database, arguments.rate, move) for _ in range(arguments.rounds)
            ]
            report.add(Row("downtime", system, "s", times))
    report.compare("downtime", OURS, _BY_HAND)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.moves", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--megabytes", type=int, default=1000, help="the size of the other files")
    parser.add_argument("--rate", default="200mbit", help="the speed of the link, as for tc")
    run_benchmark("Moving a database", parser, measure)


if __name__ == "__main__":
    main()
