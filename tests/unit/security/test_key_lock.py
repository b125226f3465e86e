"""Tests that one unlock key opens all files, even after an interrupted autolock change."""

from pathlib import Path

import pytest

from swarm.security.errors import SecurityError
from swarm.security.key_lock import KeyLock, generate_unlock_key

FIRST, SECOND = generate_unlock_key(), generate_unlock_key()


class Files:
    """Two secret files that are rewritten one after the other."""

    def __init__(self, folder: Path) -> None:
        self._paths = [folder / "a", folder / "b"]
        for path in self._paths:
            path.write_bytes(b"secret")
        self.fails_after = 9

    def read(self, lock: KeyLock) -> list[bytes]:
        return [lock.reveal(path.read_bytes(), path.name.encode()) for path in self._paths]

    def rewrite(self, lock: KeyLock) -> None:
        for number, path in enumerate(self._paths):
            if number == self.fails_after:
                raise OSError("no space")
            name = path.name.encode()
            path.write_bytes(lock.protect(lock.reveal(path.read_bytes(), name), name))

    def in_the_clear(self) -> int:
        return sum(path.read_bytes() == b"secret" for path in self._paths)


@pytest.fixture
def files(tmp_path: Path) -> Files:
    return Files(tmp_path)


def started(folder: Path, unlock_key: str) -> KeyLock:
    lock = KeyLock(folder)
    assert lock.is_locked
    lock.unlock(unlock_key)
    return lock


def test_only_the_latest_key_unlocks(tmp_path: Path, files: Files) -> None:
    lock = KeyLock(tmp_path)
    assert not lock.is_locked
    for key in FIRST, SECOND:
        lock.change_key(key, lambda: files.rewrite(lock))
        assert files.in_the_clear() == 0
    again = KeyLock(tmp_path)
    for wrong in FIRST, "", "SWMKEY-1-é":
        with pytest.raises(SecurityError, match="invalid key provided"):
            again.unlock(wrong)
    with pytest.raises(SecurityError, match="locked"):
        files.read(again)
    again.unlock(f" {SECOND}\n")
    assert files.read(again) == [b"secret"] * 2
    assert again.uses_key(SECOND)
    again.change_key("", lambda: files.rewrite(again))
    assert files.in_the_clear() == 2
    assert not KeyLock(tmp_path).is_locked


@pytest.mark.parametrize("fails_after", [0, 1])
@pytest.mark.parametrize("restarted", [False, True])
def test_interrupted_locking_can_be_completed(
    tmp_path: Path, files: Files, fails_after: int, restarted: bool
) -> None:
    lock = KeyLock(tmp_path)
    files.fails_after = fails_after
    with pytest.raises(OSError, match="no space"):
        lock.change_key(FIRST, lambda: files.rewrite(lock))
    files.fails_after = 9
    if restarted:
        lock = started(tmp_path, FIRST)
    assert files.read(lock) == [b"secret"] * 2
    assert not lock.uses_key(FIRST)
    lock.change_key(FIRST, lambda: files.rewrite(lock))
    assert files.in_the_clear() == 0
    assert lock.uses_key(FIRST)


def test_interrupted_lock_removal_can_be_completed(tmp_path: Path, files: Files) -> None:
    lock = KeyLock(tmp_path)
    lock.change_key(FIRST, lambda: files.rewrite(lock))
    files.fails_after = 1
    with pytest.raises(OSError, match="no space"):
        lock.change_key("", lambda: files.rewrite(lock))
    files.fails_after = 9
    lock = started(tmp_path, FIRST)
    assert files.read(lock) == [b"secret"] * 2
    assert not lock.uses_key("")
    lock.change_key("", lambda: files.rewrite(lock))
    assert files.in_the_clear() == 2


def test_interrupted_lock_removal_can_be_reversed(tmp_path: Path, files: Files) -> None:
    """This happens if a manager with a full disk is demoted and then promoted again."""
    lock = KeyLock(tmp_path)
    lock.change_key(FIRST, lambda: files.rewrite(lock))
    files.fails_after = 1
    with pytest.raises(OSError, match="no space"):
        lock.change_key("", lambda: files.rewrite(lock))
    files.fails_after = 9
    assert not lock.uses_key(FIRST)
    lock.change_key(FIRST, lambda: files.rewrite(lock))
    assert files.in_the_clear() == 0


def test_sealed_data_is_bound_to_its_context(tmp_path: Path) -> None:
    lock = KeyLock(tmp_path)
    lock.change_key(FIRST, lambda: None)
    sealed = lock.protect(b"secret", b"a")
    with pytest.raises(SecurityError):
        lock.reveal(sealed, b"b")
    with pytest.raises(SecurityError):
        lock.reveal(sealed[:-9] + b"!\n", b"a")
