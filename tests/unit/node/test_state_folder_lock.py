"""Tests for the lock that allows only one swarmd per state folder."""

import errno
import fcntl
import os
from pathlib import Path

import pytest

from swarm.node.errors import StateError
from swarm.node.main import _lock_state_dir


def test_a_second_daemon_is_refused(tmp_path: Path) -> None:
    with (
        _lock_state_dir(tmp_path),
        pytest.raises(StateError, match="Another swarmd already uses"),
    ):
        _lock_state_dir(tmp_path)
    _lock_state_dir(tmp_path).close()


def test_file_system_without_locks_gets_its_own_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the file system has no locks, the error must not blame another swarmd."""

    def flock(*_: object) -> None:
        raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))

    monkeypatch.setattr(fcntl, "flock", flock)
    with pytest.raises(StateError, match=r"No locks available.*local disk"):
        _lock_state_dir(tmp_path)
