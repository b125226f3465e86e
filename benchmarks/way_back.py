"""Measure rollbacks and previews with little and with much data, on three machines.

The stack has PostgreSQL, a migration and a web server. This needs root, btrfs and PostgreSQL, and
six times the largest size of free space.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable
from functools import partial

from benchmarks.report import OURS, Report, Row, run_benchmark
from tests.support.networks.lab import WITH_USUAL_POOL, Lab, Node, start_lab
from tests.support.volumes.failovers import await_standby
from tests.support.volumes.notes import Notes

_MB_PER_SCALE = 15  # pgbench's tables and indexes take this much for each unit of its scale.
_COPY_TIMEOUT_S = 1800.0


def _time_call(call: Callable[[], object]) -> float:
    started = time.perf_counter()
    call()
    return time.perf_counter() - started


def _run_in_database(lab: Lab, command: str) -> None:
    user = "-e PGHOST=/tmp -e PGUSER=shop"
    lab.nodes[0].swarmctl(f"exec {user} shop_db sh -c '{command}' 2>&1")


def _time_start(notes: Notes, flags: str) -> float:
    """Return the time until a new stack works, and remove it with its data."""
    took_s = _time_call(partial(notes.deploy, 1, "other", flags))
    notes.lab.swarmctl("compose -p other down --volumes")
    return took_s


def _measure_size(notes: Notes, size_mb: int, rounds: int, report: Report) -> None:
    lab, size = notes.lab, f"{size_mb} MB"
    _run_in_database(
        lab, f"pgbench -iq -I dtGp -s {size_mb // _MB_PER_SCALE} && psql -c checkpoint"
    )
    await_standby(lab, _COPY_TIMEOUT_S)
    names = ("release", "rollback", "rollback with data", "empty stack", "preview")
    rows = {name: Row(f"{name}, {size}", OURS, "s", []) for name in names}
    for _ in range(rounds):
        for name, flags in (("rollback", ""), ("rollback with data", "--with-data --force")):
            rows["release"].values.append(_time_call(partial(notes.deploy, 1, AT=time.time())))
            roll_back = partial(lab.swarmctl, f"stack rollback {flags} shop 2>&1")
            rows[name].values.append(_time_call(roll_back))
        await_standby(lab, _COPY_TIMEOUT_S)
        rows["empty stack"].values.append(_time_start(notes, ""))
        rows["preview"].values.append(_time_start(notes, "--data-from shop"))
    for name, base in (("rollback with data", "rollback"), ("preview", "empty stack")):
        rows[name].extra[f"times the {base}"] = round(rows[name].median / rows[base].median, 2)
    for row in rows.values():
        report.add(row)
    dump = "pg_dump -Fc -Z0 -f /tmp/dump"
    restore = 'psql -c "create database copy" && pg_restore -d copy /tmp/dump'
    for name, command in (("pg_dump", dump), ("pg_restore", restore)):
        took_s = _time_call(partial(_run_in_database, lab, command))
        report.add(Row(f"{name}, {size}", "PostgreSQL", "s", [took_s]))


def _measure_without(notes: Notes, rounds: int, report: Report) -> None:
    notes.project["services"]["db"]["deploy"] = {"labels": {"swarm.snapshots": "false"}}
    notes.deploy(1)
    times_s = [_time_call(partial(notes.deploy, 1, AT=time.time())) for _ in range(rounds)]
    report.add(Row("release without a snapshot", OURS, "s", times_s))
    del notes.project["services"]["db"]["deploy"]
    notes.deploy(1)


def measure(arguments: argparse.Namespace, report: Report) -> None:
    for size_mb in arguments.size_mb:
        start_node = partial(Node.start_swarmd, prefix=WITH_USUAL_POOL)
        with start_lab("oci", workers=0, start_node=start_node) as lab:
            notes = Notes(lab, "pgbench", "pg_dump", "pg_restore")
            notes.project["services"]["web"]["ports"] = []
            notes.deploy(1)
            if size_mb == min(arguments.size_mb):
                _measure_without(notes, 2 * arguments.rounds, report)
            _measure_size(notes, size_mb, arguments.rounds, report)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.way_back", description=__doc__)
    parser.add_argument("--size-mb", type=int, nargs="+", default=[100, 5000])
    parser.add_argument("--rounds", type=int, default=3)
    run_benchmark("Rollbacks and previews", parser, measure)


if __name__ == "__main__":
    main()
