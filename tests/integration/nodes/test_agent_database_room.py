"""The agent's database on a full disk."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from swarm.worker.core.events import Row
from swarm.worker.database import Database, DatabaseError
from tests.support.linux.disks import fill, mount_tmpfs


@pytest.fixture
def tiny_disk(tmp_path: Path) -> Iterator[Path]:
    with mount_tmpfs(tmp_path / "tiny", "512k") as disk:
        yield disk


def test_reserve_lasts_through_a_restart_on_a_full_disk(tmp_path: Path) -> None:
    with mount_tmpfs(tmp_path / "small", "16m") as disk:
        for run in range(2):
            with closing(Database(disk / "agent.db")) as database:
                fill(disk / f"while-open-{run}")
                for number in range(2_000):
                    database.save([Row("task", f"{run}.{number % 200}", bytes(500 + number))], [])
                assert len(database.load()) == 200 * (run + 1)
            fill(disk / f"while-closed-{run}")


def test_full_disk_is_not_reported_as_damage(tiny_disk: Path) -> None:
    path = tiny_disk / "agent.db"
    database = Database(path)
    database.save([Row("task", "a", b"1")], [])
    filler = tiny_disk / "filler"
    fill(filler)
    with pytest.raises(DatabaseError, match=r"the disk is full\)\. Free some space\.$") as raised:
        database.save([Row("task", "b", b"2" * 100_000)], [])
    assert str(path) in str(raised.value)
    database.close()
    # Opening an existing database and creating a new one fail with the same message.
    fill(filler.with_name("more"))
    for one in (path, tiny_disk / "new" / "agent.db"):
        with pytest.raises(DatabaseError, match="the disk is full") as raised:
            Database(one)
        assert "move it away" not in str(raised.value)
    for one in (filler, filler.with_name("more")):
        one.unlink(missing_ok=True)
    again = Database(path)
    assert again.load() == [Row("task", "a", b"1")]
    again.close()
