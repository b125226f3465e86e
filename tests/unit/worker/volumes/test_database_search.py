"""The search for databases in a task's data."""

import os
from pathlib import Path

import pytest

from swarm.worker.volumes.databases import find_databases


def write(path: Path, content: bytes = b"") -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("db.sqlite3", b""),
        ("pgdata/PG_VERSION", b"16"),
        ("state/app", b"SQLite format 3\0"),
        ("a/b/c/LOCK", b""),
        ("server.pid", b"1"),
        ("jenkins/.owner", b""),
        ("prometheus/lock", b""),
        ("world/session.lock", b""),
        ("derby/db.lck", b""),
    ],
)
def test_database_is_found_by_name_or_header(tmp_path: Path, name: str, content: bytes) -> None:
    write(tmp_path / name, content)
    assert find_databases(["data"], {"data": tmp_path}) == ["data"]


def test_pipe_or_socket_counts_as_a_database(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "gunicorn")
    assert find_databases([str(tmp_path)], {}) == [str(tmp_path)]


def test_uploads_are_no_database_and_links_are_ignored(tmp_path: Path) -> None:
    write(tmp_path / "up/2027/cat.jpg", b"JFIF")
    write(tmp_path / "up/composer.lock")
    write(tmp_path / "other/app", b"SQLite format 3\0")
    (tmp_path / "up/folder").symlink_to(tmp_path / "other")
    (tmp_path / "up/file").symlink_to(tmp_path / "other/app")
    assert find_databases(["up", str(tmp_path / "up")], {"up": tmp_path / "up"}) == []


def test_data_that_is_not_searched_counts_as_a_database() -> None:
    assert find_databases(["of-the-runtime", "/var/log"], {}) == ["of-the-runtime", "/var/log"]
