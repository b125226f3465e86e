"""Copying by the rules of `docker cp`, against a task that has this machine's files."""

import asyncio
import io
import os
import tarfile
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from swarm import api
from swarm.client import NotFoundError, SwarmError
from swarm.client.archives import send_archive
from swarm.client.copying import copy_in, copy_out
from swarm.worker.drivers.monitored.contents import LocalContents
from swarm.worker.runtime.driver import PathNotFound
from tests.support.agent.uploads import pack_file


class Tasks:
    """Calls the real copier, without the gRPC calls in between."""

    contents = LocalContents(list_pids=None)  # type: ignore[arg-type]

    def stat_path(self, task_id: str, path: str) -> api.PathStat:
        return self.read_files(task_id, path)[0]

    def read_files(self, _: str, path: str) -> Any:
        async def read() -> list[api.ReadFilesResponse]:
            return [piece async for piece in self.contents.read_files(path, stat_only=False)]

        try:
            first, *rest = asyncio.run(read())
        except PathNotFound as error:
            raise NotFoundError(str(error)) from None
        return first.stat, (piece.data for piece in rest)

    def write_files(self, _: str, folder: str, archive: Iterable[bytes], keep_owner: bool) -> None:
        async def chunks() -> Any:
            for chunk in archive:
                yield chunk

        try:
            asyncio.run(self.contents.write_files(folder, chunks()))
        except PathNotFound as error:
            raise NotFoundError(str(error)) from None


CLIENT: Any = SimpleNamespace(tasks=Tasks())
both_ways = pytest.mark.parametrize("copy", [copy_in, copy_out])


@pytest.fixture
def top(tmp_path: Path) -> Path:
    (tmp_path / "from").mkdir()
    (tmp_path / "from/file").write_text("content")
    (tmp_path / "link").symlink_to("from/file")
    (tmp_path / "to").mkdir()
    return tmp_path


@both_ways
@pytest.mark.parametrize(
    ("source", "target", "made"),
    [
        ("from/file", "to", "to/file"),
        ("from/file", "to/new", "to/new"),
        ("from", "to", "to/from/file"),
        ("from/.", "to", "to/file"),
        ("from", "to/new/", "to/new/file"),
    ],
)
def test_copy_uses_the_same_destination_as_docker(copy, top, source, target, made) -> None:
    copy(CLIENT, "task", f"{top}/{source}", f"{top}/{target}", keep_owner=True)
    assert [path for path in (top / "to").rglob("*") if path.is_file()] == [top / made]
    assert (top / made).read_text() == "content"


@both_ways
@pytest.mark.parametrize("follow", [True, False])
def test_link_is_followed_only_on_request(copy, top, follow) -> None:
    copy(CLIENT, "task", f"{top}/link", f"{top}/to", follow_link=follow, keep_owner=True)
    assert [(p.name, p.is_symlink()) for p in (top / "to").iterdir()] == [("link", not follow)]


@both_ways
@pytest.mark.parametrize(
    ("source", "target", "said"),
    [("from", "from/file", "directory to the file"), ("from/file", "new/", "no such directory")],
)
def test_impossible_copy_is_refused(copy, top, source, target, said) -> None:
    with pytest.raises(SwarmError, match=said):
        copy(CLIENT, "task", f"{top}/{source}", f"{top}/{target}")


def test_file_for_a_folder_takes_one_call(top, monkeypatch) -> None:
    monkeypatch.delattr(Tasks, "stat_path")
    copy_in(CLIENT, "task", f"{top}/from/file", f"{top}/to/", keep_owner=True)
    assert (top / "to/file").read_text() == "content"


@both_ways
def test_large_file_replaces_an_old_one(copy, top) -> None:
    (top / "from/file").write_bytes(content := bytes(range(251)) * 80_000)
    (top / "to/file").write_text("old")
    copy(CLIENT, "task", f"{top}/from/file", f"{top}/to", keep_owner=True)
    assert [path.read_bytes() == content for path in (top / "to").iterdir()] == [True]


def test_link_with_a_dot_stands_for_the_folders_content(top) -> None:
    (top / "current").symlink_to("from")
    copy_in(CLIENT, "task", f"{top}/current/.", f"{top}/to", keep_owner=True)
    assert (top / "to/file").read_text() == "content"


def test_unreadable_file_damages_no_file_of_the_task(top) -> None:
    (top / "from/file").write_bytes(bytes(1_500_000))
    (top / "to/old").write_text("old")
    large, missing = entry("large"), entry("old")
    for member in (large, missing):
        member.size, member.uid, member.gid = 1_500_000, os.getuid(), os.getgid()
    members = [(large, top / "from/file"), (missing, top / "missing")]
    with pytest.raises(FileNotFoundError):
        send_archive(CLIENT, "task", f"{top}/to", members)
    assert (top / "to/large").stat().st_size == large.size
    assert (top / "to/old").read_text() == "old"


@both_ways
def test_hard_links_are_copied_as_links(copy, top) -> None:
    (top / "from/twin").hardlink_to(top / "from/file")
    copy(CLIENT, "task", f"{top}/from", f"{top}/to", keep_owner=True)
    assert (top / "to/from/twin").samefile(top / "to/from/file")


def entry(name: str, kind: bytes = tarfile.REGTYPE, link: str = "") -> tarfile.TarInfo:
    member = tarfile.TarInfo(name)
    member.type, member.linkname, member.mode = kind, link, 0o777
    return member


def copy_hostile(target: Path, *members: tarfile.TarInfo) -> None:
    """Copy the folder d from a node that answers with these entries."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for member in (entry("d", tarfile.DIRTYPE), *members):
            archive.addfile(member)
    answer = api.PathStat(name="d", mode=0o40755), iter([packed.getvalue()])
    hostile: Any = SimpleNamespace(tasks=SimpleNamespace(read_files=lambda *_: answer))
    copy_out(hostile, "task", "/d", str(target))


@pytest.mark.parametrize("escape", ["d/../evil", "evil", "d/up/evil"])
def test_hostile_archive_stays_inside_its_target(top, escape) -> None:
    with pytest.raises(SwarmError, match="outside"):
        copy_hostile(top / "to", entry("d/up", tarfile.SYMTYPE, ".."), entry(escape))
    assert not list(top.rglob("evil"))


@pytest.mark.parametrize(
    "members",
    [
        # tarfile sets the modes of folders last, when the link leads somewhere else.
        [
            entry("d/link", tarfile.SYMTYPE, "."),
            entry("d/link/from", tarfile.DIRTYPE),
            entry("d/link", tarfile.SYMTYPE, "../.."),
        ],
        # If tarfile can't make a hard link, it extracts the link's target again and sets its mode.
        [
            entry("d/x", tarfile.DIRTYPE),
            entry("d/x", tarfile.SYMTYPE, "../../from"),
            entry("d/hard", tarfile.LNKTYPE, "d/x"),
        ],
    ],
)
def test_hostile_archive_changes_no_mode_outside(top, members) -> None:
    (top / "from").chmod(0o700)
    with suppress(SwarmError):
        copy_hostile(top / "to", *members)
    assert (top / "from").stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("error", [KeyboardInterrupt, SwarmError, None])
@pytest.mark.parametrize("has_unnamed_files", [True, False])
def test_interrupted_download_keeps_the_old_file(
    top, monkeypatch, error, has_unnamed_files
) -> None:
    if not has_unnamed_files:
        monkeypatch.delattr(os, "O_TMPFILE")
    (top / "to/file").write_text("old")

    def chunks() -> Iterable[bytes]:
        yield pack_file("file", bytes(1 << 20))[: 1 << 19]
        if error is not None:
            raise error("cut off")

    found = api.PathStat(name="file", mode=0o100644)
    client: Any = SimpleNamespace(tasks=SimpleNamespace(read_files=lambda *_: (found, chunks())))
    with pytest.raises(error or SwarmError):
        copy_out(client, "task", "/file", f"{top}/to")
    assert {path.name: path.read_text() for path in (top / "to").iterdir()} == {"file": "old"}
