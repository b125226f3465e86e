"""`swarmctl cp -` with an archive on stdin."""

import gzip
import io
from types import SimpleNamespace
from typing import Any

import pytest

from swarm.cli.container import contents
from swarm.cli.framework.errors import CliError
from tests.support.agent.uploads import pack_file

WHOLE = pack_file("file", b"new")


def upload(monkeypatch: pytest.MonkeyPatch, data: bytes) -> bytes:
    sent: list[bytes] = []
    monkeypatch.setattr(contents, "open_stdin", lambda: io.BytesIO(data))
    tasks = SimpleNamespace(write_files=lambda _task, _path, chunks, **_: sent.extend(chunks))
    client: Any = SimpleNamespace(tasks=tasks)
    contents.copy_files(client, "task", "-", "/", is_upload=True, archive=False, follow_link=False)
    return b"".join(sent)


@pytest.mark.parametrize(
    "data",
    [WHOLE, gzip.compress(WHOLE, mtime=0), pack_file("file", b"x" * ((1 << 20) - 1024))],
    ids=["plain", "gzip", "two chunks"],
)
def test_whole_archive_is_sent(monkeypatch, data) -> None:
    assert upload(monkeypatch, data) == data


def test_archive_that_stops_between_two_files_is_an_error(monkeypatch) -> None:
    with pytest.raises(CliError, match="cut off"):
        upload(monkeypatch, WHOLE[:1024])
