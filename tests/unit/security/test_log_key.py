"""Tests for the file that holds the log's key."""

from pathlib import Path

import pytest

from swarm.security.encryption import Encrypter, generate_key
from swarm.security.errors import SecurityError
from swarm.security.log_key import open_encrypter


def test_the_key_file_is_made_once_and_is_private(tmp_path: Path) -> None:
    folder = tmp_path / "raft"
    sealed = open_encrypter(folder).seal(b"text")
    assert open_encrypter(folder).open(sealed) == b"text"
    assert (folder / "key").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("name", ["wal/1.wal", "snapshots/1.snap"])
def test_no_new_key_is_created_if_a_log_exists(tmp_path: Path, name: str) -> None:
    (tmp_path / name).parent.mkdir()
    (tmp_path / name).touch()
    with pytest.raises(SecurityError, match=r"key is missing\. Restore it"):
        open_encrypter(tmp_path)
    assert not (tmp_path / "key").exists()


@pytest.mark.parametrize(
    "text", ["", "nonsense", "swarm-key-1 00ff", "swarm-key-1 " + "0" * 63 + "g", "0" * 64, "\xff"]
)
def test_a_damaged_key_file_is_refused(tmp_path: Path, text: str) -> None:
    (tmp_path / "key").write_text(text, "latin-1")
    with pytest.raises(SecurityError, match=r"Restore it, or move .*node promote"):
        open_encrypter(tmp_path)


def test_a_key_file_may_hold_older_keys(tmp_path: Path) -> None:
    new, old = generate_key(), generate_key()
    (tmp_path / "key").write_text(f"swarm-key-1 {new.hex()}\nswarm-key-1 {old.hex()}\n")
    encrypter = open_encrypter(tmp_path)
    assert encrypter.open(Encrypter(old).seal(b"text")) == b"text"
    assert Encrypter(new).open(encrypter.seal(b"text")) == b"text"
