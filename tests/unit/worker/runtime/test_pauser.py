"""A pause is repeated if the engine has only given up waiting, and nothing delays its end."""

import os
import secrets
import subprocess
from pathlib import Path
from unittest.mock import Mock

import pytest

from swarm.worker.runtime import pauser
from tests.support.waiting import until


@pytest.mark.parametrize(("first_error", "result"), [("unable to freeze", ""), ("gone", "gone")])
def test_only_a_freeze_that_timed_out_is_repeated(tmp_path, first_error, result):
    fails_once = f"mkdir {tmp_path}/tried 2>/dev/null || exit 0; echo {first_error} >&2; exit 1"
    assert pauser._pause(["sh", "-c", fails_once], "db") == result


def test_shim_stops_waiting_for_the_reader_of_a_cancelled_check(tmp_path):
    container = secrets.token_hex(32)
    (fifo := tmp_path / container / "check-stdout").parent.mkdir()
    os.mkfifo(fifo)
    handle = os.open(fifo, os.O_PATH)
    fifo.unlink()
    # Like containerd's shim, this opens the deleted pipe through its handle.
    command = ["containerd-shim-runc-v2", "-c", f": >/proc/self/fd/{handle}", container]
    with subprocess.Popen(command, executable="/bin/sh", pass_fds=[handle]) as shim:
        try:
            until(lambda: pauser._end_starting_execs(container) or shim.poll() is not None)
        finally:
            shim.kill()
            os.close(handle)
    assert shim.returncode == 0


@pytest.mark.parametrize(
    ("path", "create", "is_opened"),
    [
        ("db/check-stderr", os.mkfifo, True),
        ("db/check-stdout", Path.touch, False),
        ("db/check-stdin", os.mkfifo, False),
        ("web/check-stdout", os.mkfifo, False),
    ],
)
def test_only_the_containers_output_pipes_are_opened(
    tmp_path, monkeypatch, path, create, is_opened
):
    (file := tmp_path / path).parent.mkdir()
    create(file)
    (tmp_path / "fd").mkdir()
    (tmp_path / "fd/3").symlink_to(file)
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", opening := Mock(wraps=os.open))
        pauser._release_fifos(tmp_path, "db")
    assert any(call.args[1] != os.O_PATH for call in opening.call_args_list) == is_opened
