"""Debian's PostgreSQL under pgbench, with its data and its log in two volumes.

A copy is sound if PostgreSQL starts from it, the four sums of pgbench's tables agree, pg_amcheck
passes, and it has the commits that were acknowledged.
"""

from __future__ import annotations

import itertools
import subprocess
import threading
import time
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.needs import find_program, require
from tests.support.networks.lab import IMAGE_MOUNT, Lab, Node
from tests.support.waiting import until

# Every row of the table `ledger` has this text, which no backup may show in clear.
MARKER = "marker-of-a-customer"
VOLUMES = ("db_data", "db_wal")
_IMAGE = "ledger:1"
_USER_ID = 999
# pgbench's tables take 15 MB for each unit.
_SCALE = 6
_ENTRYPOINT = """#!/bin/sh -e
if [ ! -s /data/PG_VERSION ]; then
    busybox chown postgres /data /wal
    busybox su postgres -c "$BIN/initdb --no-sync -A trust -D /data --waldir /wal"
    echo "host all all all trust" >>/data/pg_hba.conf
fi
settings="-c listen_addresses=0.0.0.0 -c max_wal_size=64MB -c min_wal_size=32MB -c jit=off"
exec busybox su postgres -c "exec $BIN/postgres -D /data -k /tmp $settings"
"""
_COUNT_SUMS = """
SELECT count(DISTINCT coalesce(total, 0)) FROM (
    SELECT sum(abalance) FROM pgbench_accounts UNION ALL SELECT sum(tbalance) FROM pgbench_tellers
    UNION ALL SELECT sum(bbalance) FROM pgbench_branches
    UNION ALL SELECT sum(delta) FROM pgbench_history
) AS sums (total)
"""
_PSQL = ("psql", "--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "-vON_ERROR_STOP=1")


class UnsoundError(AssertionError):
    """A database doesn't start, is inconsistent, or has lost a commit."""


@dataclass
class Load:
    """The commits that the database has acknowledged, and how often a connection broke."""

    time_by_commit: dict[int, float] = field(default_factory=dict[int, float])
    breaks: int = 0

    def await_commit(self) -> list[int]:
        """Wait for one more commit, and return all of them."""
        count = len(self.time_by_commit)
        until(lambda: len(self.time_by_commit) > count, saying="the database commits")
        return list(self.time_by_commit)

    def find_longest_gap_s(self, since: float) -> float:
        times = [since, *(at for at in list(self.time_by_commit.values()) if at > since)]
        return max(later - earlier for earlier, later in itertools.pairwise(times))


class Database:
    """The service `db`, and its clients on the outside machine."""

    def __init__(self, lab: Lab) -> None:
        require("postgresql")
        self.lab = lab
        # Commits have growing numbers, even across clusters.
        self._numbers = itertools.count(time.monotonic_ns())
        # The first node is a manager, and its router outlives its swarmd.
        self._place = f"host={lab.nodes[0].address} connect_timeout=2 tcp_user_timeout=5000"
        archive = lab.outside.path("/run/ledger.tar")
        _write_image(archive)
        lab.swarmctl(f"image load <{archive}")

    def create_service(self, flags: str = "") -> None:
        """Start PostgreSQL on a worker, with a health check every second."""
        # Docker before version 25 has no start interval.
        if self.lab.runtime == "oci":
            flags += " --health-start-interval 200ms"
        self.lab.swarmctl(
            f"service create -q --name db -p 5432:5432 {IMAGE_MOUNT} --restart-delay 100ms "
            "--mount src=db_data,dst=/data --mount src=db_wal,dst=/wal --stop-grace-period 1m "
            f"--health-cmd '{_find_programs()}/pg_isready -h 127.0.0.1 -U postgres' "
            "--health-interval 1s --health-timeout 3s --health-start-period 2m "
            f"--constraint node.role==worker {flags} {_IMAGE}"
        )

    def fill(self) -> None:
        with self.lab.outside.entered():
            until(lambda: _answers(self._place), saying="PostgreSQL answers")
            _run(self._place, "pgbench", "--initialize", "--quiet", f"--scale={_SCALE}")
            _query(
                self._place,
                f"CREATE TABLE ledger (n bigint PRIMARY KEY, t text DEFAULT '{MARKER}')",
            )

    def find_node(self) -> Node:
        return self.lab.wait_for_tasks("db", 1)[0].node

    def check_sound(self, commits: Iterable[int]) -> set[int]:
        """Raise UnsoundError unless the service is sound. Return all commits that it has."""
        with self.lab.outside.entered():
            until(lambda: _answers(self._place), saying="PostgreSQL answers")
            return _check_sound(self._place, commits)

    @contextmanager
    def loaded(self) -> Generator[Load]:
        """Run pgbench, a checkpoint every second, and a client that records its commits."""
        load, over = Load(), threading.Event()
        processes: list[subprocess.Popen[str]] = []

        def keep_running(words: Iterable[str], talk: Callable[[subprocess.Popen[str]], object]):
            while not over.wait(0.05):
                with self.lab.outside.entered():
                    process = _start(self._place, *words)
                processes.append(process)
                with suppress(BrokenPipeError), process:
                    if over.is_set():
                        process.kill()
                    talk(process)
                load.breaks += not over.is_set()

        def commit(process: subprocess.Popen[str]) -> None:
            for number in self._numbers:
                if not _ask(process, f"INSERT INTO ledger VALUES ({number}); SELECT 1;"):
                    return
                load.time_by_commit[number] = time.monotonic()
                time.sleep(0.02)

        def checkpoint(process: subprocess.Popen[str]) -> None:
            while _ask(process, "CHECKPOINT; SELECT 1;"):
                over.wait(1)

        pgbench = ("pgbench", "--no-vacuum", "--client=2", "--rate=200", "--time=3600")
        clients = ((pgbench, subprocess.Popen[str].wait), (_PSQL, commit), (_PSQL, checkpoint))
        threads = [threading.Thread(target=keep_running, args=client) for client in clients]
        for thread in threads:
            thread.start()
        try:
            load.await_commit()
            yield load
        finally:
            over.set()
            for process in processes:
                process.kill()
            for thread in threads:
                thread.join()


def check_copy_sound(folder: Path, commits: Iterable[int]) -> None:
    """Start PostgreSQL on a folder with the two volumes. Raise UnsoundError unless it is sound."""
    data, log = (folder / name for name in VOLUMES)
    (data / "pg_wal").unlink()
    (data / "pg_wal").symlink_to(log)
    (data / "postmaster.pid").unlink(missing_ok=True)
    user = ("setpriv", f"--reuid={_USER_ID}", f"--regid={_USER_ID}", "--clear-groups")
    settings = ("-D", data, "-k", data, "-c", "listen_addresses=", "-c", "fsync=off")
    command = [*user, _find_programs() / "postgres", *settings]
    place = f"host={data}"
    with subprocess.Popen(command, cwd=data, stderr=subprocess.DEVNULL) as server:
        try:
            until(lambda: server.poll() is not None or _answers(place), saying="the copy starts")
            _check_sound(place, commits)
        finally:
            server.terminate()


def _check_sound(place: str, commits: Iterable[int]) -> set[int]:
    expected = set(commits)
    if _query(place, _COUNT_SUMS).strip() != "1":
        raise UnsoundError("The sums of pgbench's tables differ.")
    _run(place, "pg_amcheck", "--install-missing", "--heapallindexed")
    found = set(map(int, _query(place, "SELECT n FROM ledger").split()))
    if lost := expected - found:
        raise UnsoundError(f"{len(lost)} commits are lost, such as {min(lost)}.")
    return found


def _find_programs() -> Path:
    return max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent


def _start(place: str, program: str, *words: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [_find_programs() / program, *words, f"{place} user=postgres dbname=postgres"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def _run(place: str, *words: str) -> str:
    with _start(place, *words) as process:
        output = process.communicate()[0]
    if process.returncode:
        raise UnsoundError(f"{words[0]}: {output[:2000]}")
    return output


def _query(place: str, sql: str) -> str:
    return _run(place, *_PSQL, "--command", sql)


def _answers(place: str) -> bool:
    with suppress(UnsoundError):
        return bool(_query(place, "SELECT 1"))
    return False


def _ask(psql: subprocess.Popen[str], sql: str) -> bool:
    """Send statements that end with `SELECT 1`, and return True if all have succeeded."""
    assert psql.stdin is not None
    assert psql.stdout is not None
    print(sql, file=psql.stdin, flush=True)
    return psql.stdout.readline() == "1\n"


def _write_image(archive: Path) -> None:
    """Write an image that borrows PostgreSQL from the machine through `IMAGE_MOUNT`."""
    users = f"root:x:0:0::/:/bin/sh\npostgres:x:{_USER_ID}:{_USER_ID}::/:/bin/sh\n"
    entries = [
        *(Entry(folder) for folder in ("bin", "dev", "etc", "proc", "sys", "usr")),
        Entry("tmp", mode=0o1777),
        *(Entry(folder, link=f"usr/{folder}") for folder in ("lib", "lib64")),
        Entry("bin/busybox", find_program("busybox").read_bytes()),
        Entry("bin/sh", link="busybox"),
        Entry("etc/passwd", users.encode()),
        Entry("etc/group", f"root:x:0:\npostgres:x:{_USER_ID}:\n".encode()),
        Entry("entrypoint", _ENTRYPOINT.encode()),
    ]
    config = {
        "Cmd": ["/entrypoint"],
        "Env": ["PATH=/bin:/usr/bin", f"BIN={_find_programs()}"],
        "StopSignal": "SIGINT",
    }
    write_archive(archive, _IMAGE, entries, config)
