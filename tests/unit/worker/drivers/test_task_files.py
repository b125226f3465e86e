"""Tests that a task's secrets and configs are private and are removed with the task."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from swarm.worker.drivers.task_files import TaskFiles
from swarm.worker.runtime.driver import RuntimeRefused, TaskFile

_NOBODY = 65534
FILES = (TaskFile("/run/secrets/a", b"one", mode=0o4400), TaskFile("/b", b"x" * 1_000_000))


@pytest.fixture
def files(tmp_path: Path) -> TaskFiles:
    return TaskFiles(str(tmp_path))


def test_files_are_written_rewritten_and_removed(files: TaskFiles) -> None:
    for _ in range(2):
        laid = files.write("t1", FILES)
    assert [(file.path.read_bytes(), file.target) for file in laid] == [
        (b"one", "/run/secrets/a"),
        (b"x" * 1_000_000, "/b"),
    ]
    assert [file.path.stat().st_mode & 0o7777 for file in laid] == [0o400, 0o444]
    directory = laid[0].path.parent
    assert directory.stat().st_mode & 0o777 == 0o700
    assert directory.parent.stat().st_mode & 0o777 == 0o711
    other = files.write("t2", FILES)
    files.remove("t1")
    assert not directory.exists()
    assert other[0].path.exists()
    files.remove("t2")
    assert not directory.parent.exists()


def test_file_that_is_mounted_twice_is_written_once(files: TaskFiles) -> None:
    copies = (TaskFile("/a", b"one"), TaskFile("/b", b"one"), TaskFile("/c", b"one", mode=0o400))
    laid = files.write("t1", copies)
    files.remove("t1")
    assert [(file.path.name, file.target) for file in laid] == [
        ("0", "/a"),
        ("0", "/b"),
        ("1", "/c"),
    ]


def test_a_directory_that_was_there_before_is_not_trusted(files: TaskFiles, tmp_path: Path) -> None:
    node = files.write("t1", FILES)[0].path.parent.parent
    files.remove("t1")
    (tmp_path / "elsewhere").mkdir()
    node.symlink_to(tmp_path / "elsewhere")
    try:
        with pytest.raises(RuntimeRefused, match="belongs to another user"):
            files.write("t1", FILES)
    finally:
        node.unlink()
    assert list((tmp_path / "elsewhere").iterdir()) == []


def test_file_for_another_user_requires_root(files: TaskFiles) -> None:
    own = os.geteuid()
    if own == 0:
        os.seteuid(_NOBODY)
    try:
        with pytest.raises(RuntimeRefused, match="because swarmd is not running as root"):
            files.write("t1", (TaskFile("/run/secrets/a", b"", uid=os.geteuid() + 1),))
    finally:
        os.seteuid(own)
