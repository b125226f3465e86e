"""Backups of a busy PostgreSQL are sound, survive faults, and bring back a deleted cluster."""

from __future__ import annotations

import re
import tarfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm import api
from tests.support.linux.leftovers import files_containing
from tests.support.networks.lab import AGENT, STATE, Lab, start_lab
from tests.support.volumes.database import MARKER, Database, UnsoundError, check_copy_sound
from tests.support.volumes.s3 import PASSWORD, S3, SECRET_KEY, serve_s3, target_command
from tests.support.volumes.transfers import (
    await_end,
    check_logs,
    kill_daemon,
    limit_upload,
    list_older,
    needs_copy_programs,
    refusal_of,
)
from tests.support.waiting import WAIT_S, until

pytestmark = [needs_copy_programs, pytest.mark.timeout(600)]
on_both_runtimes = pytest.mark.parametrize("runtime", ["oci", "docker"])

BACKUPS = 10
FREEZERS = ("cgroup.freeze", "freezer.state")


def start_database(lab: Lab, s3: S3) -> Database:
    lab.swarmctl(target_command(lab, "offsite", s3.location))
    database = Database(lab)
    database.create_service("--label swarm.backup=offsite --label swarm.backup.schedule=manual")
    database.fill()
    return database


def back_up(lab: Lab, flags: str = "") -> str:
    """Make a backup, and return its id."""
    output = lab.swarmctl(f"backup create {flags} db_data")
    print(output)
    return re.findall(r" as ([0-9a-f]{12})\.", output)[0]


def set_label(lab: Lab, label: str) -> None:
    lab.swarmctl(f"service update -d --label-add {label} db")


@on_both_runtimes
def test_backups_under_load_are_sound(runtime: str, tmp_path: Path) -> None:
    with start_lab(runtime, managers=1, workers=1) as lab, serve_s3(lab, tmp_path) as s3:
        database = start_database(lab, s3)
        set_label(lab, "swarm.backup.keep=all")
        tasks = [row.id for row in lab.list_rows("db")]
        with database.loaded() as load:
            backups = [(load.await_commit(), back_up(lab)) for _ in range(BACKUPS)]
            load.await_commit()
        assert (load.breaks, [row.id for row in lab.list_rows("db")]) == (0, tasks)
        for commits, backup_id in backups:
            with s3.restored("db", backup_id) as folder:
                check_copy_sound(folder, commits)
        check_logs(lab)


def test_backup_without_a_pause_is_found_unsound(tmp_path: Path) -> None:
    """Show that the test above can fail."""
    with start_lab(managers=1, workers=1) as lab, serve_s3(lab, tmp_path) as s3:
        database = start_database(lab, s3)
        set_label(lab, "swarm.snapshot.max-pause=0")

        def check_backups() -> None:
            for _ in range(BACKUPS):
                commits = load.await_commit()
                # restic may notice that a file has vanished, and the backup then fails.
                output = lab.swarmctl("backup create -q db_data || true")
                for backup_id in re.findall(r" as ([0-9a-f]{12})\.", output):
                    with s3.restored("db", backup_id) as folder:
                        check_copy_sound(folder, commits)

        with database.loaded() as load, pytest.raises(UnsoundError) as found:
            check_backups()
        print(found.value)


@on_both_runtimes
def test_new_cluster_restores_from_target_and_password(runtime: str, tmp_path: Path) -> None:
    with start_lab(runtime, managers=1, workers=1) as lab, serve_s3(lab, tmp_path) as s3:
        database = start_database(lab, s3)
        with database.loaded() as load:
            commits = load.await_commit()
            back_up(lab)
            load.await_commit()
        lab.swarmctl("service scale db=0")

    with start_lab(runtime, managers=1, workers=1) as lab, serve_s3(lab, tmp_path) as s3:
        with s3.restored("db", "latest") as folder:
            check_copy_sound(folder, commits)
        wrong = refusal_of(lab, target_command(lab, "offsite", s3.location, "another password"))
        assert "password" in wrong
        lab.swarmctl(target_command(lab, "offsite", s3.location))
        assert "db_data, db_wal" in lab.swarmctl("backup ls db")
        print(lab.swarmctl("backup restore --force --to n2 db"))
        database = Database(lab)
        database.create_service()
        database.check_sound(commits)

        with database.loaded() as load:
            newer = load.await_commit()
        assert "--force" in refusal_of(lab, "backup restore db_data")
        print(lab.swarmctl("backup restore --force db_data"))
        assert not database.check_sound(commits) & set(newer)

        # The restore has kept the newer data, and it can come back.
        (older,) = list_older(lab)
        lab.swarmctl(f"volume generation use --force {older}")
        database.check_sound([*commits, *newer])
        lab.swarmctl(f"volume generation rm --force {' '.join(list_older(lab))}")
        assert not list_older(lab)
        check_logs(lab)


@pytest.fixture
def database(tmp_path: Path) -> Iterator[tuple[Database, S3]]:
    """Yield a database on the only worker of a cluster with three managers."""
    with start_lab(managers=3, workers=1) as lab, serve_s3(lab, tmp_path) as s3:
        yield start_database(lab, s3), s3
        check_logs(lab)


def kill_agent_during_pause(database: Database) -> None:
    lab = database.lab
    (task,) = lab.wait_for_tasks("db", 1)
    (agent,) = task.node.find_processes(AGENT)
    # The group has one of these files, depending on the version of cgroups.
    name = (task.process / "cgroup").read_text().rpartition("/")[2].strip()
    groups = Path("/sys/fs/cgroup").rglob(name)
    files = [one for group in groups for one in group.glob("*freeze*") if one.name in FREEZERS]

    def is_paused() -> bool:
        return any(file.read_text() in ("1\n", "FROZEN\n") for file in files)

    lab.client.transfers.create(api.CreateTransferRequest(name="db_data"))
    deadline = time.monotonic() + WAIT_S
    while not is_paused():
        assert time.monotonic() < deadline, "The task was never paused."
        time.sleep(0.001)
    task.node.shell(f"kill -KILL {agent.name}")
    until(lambda: not is_paused(), timeout_s=5, saying="the task resumes within max-pause")


def test_backups_survive_faults(database: tuple[Database, S3], tmp_path: Path) -> None:
    (db, s3), lab = database, database[0].lab
    set_label(lab, "swarm.backup.keep=last=2")
    (task,) = lab.wait_for_tasks("db", 1)
    with db.loaded() as load:
        with limit_upload(task.node, "20mbit"):
            transfer = start_upload(lab)
            kill_daemon(leader := lab.find_leader())
            leader.start_swarmd(lab.runtime)
        assert not await_end(lab, transfer.id).error

        kill_agent_during_pause(db)
        assert not await_end(lab, lab.client.transfers.list()[-1].transfer.id).error

        before = lab.swarmctl("backup ls -q -f type=backup db_data")
        with limit_upload(task.node, "4mbit"):
            transfer = start_upload(lab)
            s3.kill()
        assert "Can't reach backup target offsite" in await_end(lab, transfer.id).error
        assert "failed. On n4: Can't reach" in lab.swarmctl("volume ls 2>&1")
        s3.start()
        assert lab.swarmctl("backup ls -q -f type=backup db_data") == before

        commits, newest = load.await_commit(), back_up(lab)
        assert "failed" not in lab.swarmctl("volume ls 2>&1")
        assert lab.swarmctl("backup ls -q -f type=backup db_data").split() == [
            newest,
            before.split()[0],
        ]
        load.await_commit()
    assert (load.breaks, lab.wait_for_tasks("db", 1)[0].id) == (0, task.id)
    with s3.restored("db", newest) as folder:
        check_copy_sound(folder, commits)
    s3.run_restic("db", "check --read-data")

    lab.swarmctl(target_command(lab, "spare", "node:n2"))
    back_up(lab, "--target spare")
    check_nothing_leaks(lab, s3, tmp_path / "report.tar.gz")


def start_upload(lab: Lab) -> api.Transfer:
    """Start a backup, and return it once restic has read some of the files."""

    def is_uploading() -> bool:
        progress = lab.client.transfers.list(with_progress=True)[-1].progress
        return progress.activity == "uploading" and progress.done_bytes > 0

    lab.swarmctl("backup create --detach db_data")
    until(is_uploading, saying="the upload has begun")
    return lab.client.transfers.list()[-1].transfer


def check_nothing_leaks(lab: Lab, s3: S3, report: Path) -> None:
    def find_holders(text: str) -> list[str]:
        search = f"grep -rlsF --devices=skip {text} {STATE} || true"
        return [node.name for node in lab.nodes if node.shell(search)]

    assert find_holders(MARKER) == ["n4"]
    assert not files_containing(s3.folder, MARKER.encode())
    lab.swarmctl(f"diagnose --output {report}")
    with tarfile.open(report) as archive:
        texts = b"".join(file.read() for file in filter(None, map(archive.extractfile, archive)))
    for secret in (PASSWORD, SECRET_KEY):
        assert secret.encode() not in texts
        assert not find_holders(secret)
