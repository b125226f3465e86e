"""Tests that reading a user-supplied path never blocks and rejects non-regular files."""

import os
from pathlib import Path

import pytest

from swarm.cli.cluster.backup import _open_atomic
from swarm.cli.framework.errors import CliError
from swarm.cli.image.group import _open_output
from swarm.host import regular_file


def test_a_file_and_a_pipe_of_the_shell(tmp_path):
    (tmp_path / "a").write_bytes(b"content")
    assert regular_file.read(tmp_path / "a") == b"content"
    out, into = os.pipe()
    os.write(into, b"piped")
    os.close(into)
    assert regular_file.read(f"/dev/fd/{out}") == b"piped"
    os.close(out)


def test_dev_null_reads_as_empty(tmp_path):
    """Users pass `compose --env-file /dev/null` to ignore the .env file."""
    (tmp_path / "link").symlink_to(os.devnull)
    assert regular_file.read(os.devnull) == regular_file.read(tmp_path / "link") == b""


def test_endless_input_is_rejected_immediately(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "big").touch()
    os.truncate(tmp_path / "big", 1 << 30)
    for path in (tmp_path / "pipe", "/dev/zero"):
        with pytest.raises(OSError, match="it is not a regular file"):
            regular_file.read(path)
    with pytest.raises(OSError, match="it is larger than 8 MiB"):
        regular_file.read(tmp_path / "big")
    with pytest.raises(IsADirectoryError):
        regular_file.read(tmp_path)


@pytest.mark.parametrize("written", [_open_output, lambda path: _open_atomic(Path(path))])
def test_write_replaces_only_regular_files(tmp_path, written):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "link").symlink_to("file")
    (tmp_path / "file").write_bytes(b"old")
    with written(str(tmp_path / "link")) as target:
        target.write(b"new")
    assert ((tmp_path / "file").read_bytes(), (tmp_path / "link").is_symlink()) == (b"new", True)
    with (
        pytest.raises(CliError, match="it is not a regular file"),
        written(str(tmp_path / "pipe")),
    ):
        pass
    assert sorted(path.name for path in tmp_path.iterdir()) == ["file", "link", "pipe"]
    assert (tmp_path / "pipe").is_fifo()
