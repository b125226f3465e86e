"""An archive that a runtime can't unpack fails, and costs no existing file."""

import tarfile
from pathlib import Path

import pytest

from swarm.worker.drivers.docker.links import Links
from swarm.worker.drivers.docker.spool import fill_spool, open_spool
from swarm.worker.drivers.monitored.contents import LocalContents
from swarm.worker.runtime.driver import RuntimeRefused
from tests.support.agent.uploads import pack_file, pack_header, send

FIRST = pack_file("file", b"new")[: 2 * tarfile.BLOCKSIZE]
END = bytes(2 * tarfile.BLOCKSIZE)


async def unpack(folder: Path, archive: bytes) -> None:
    contents = LocalContents(list_pids=None)  # type: ignore[arg-type]
    await contents.write_files(str(folder), send(archive))


async def spool(folder: Path, archive: bytes) -> None:
    with open_spool(folder) as file:
        await fill_spool(file, folder, send(archive), Links("/app"))


@pytest.mark.parametrize("upload", [unpack, spool])
@pytest.mark.parametrize("rest", [FIRST[:200], b"x" * tarfile.BLOCKSIZE + END], ids=["cut", "bad"])
async def test_damaged_header_is_not_the_end(tmp_path, upload, rest) -> None:
    with pytest.raises(RuntimeRefused, match="cut off or damaged"):
        await upload(tmp_path, FIRST + rest)


@pytest.mark.parametrize("upload", [unpack, spool])
async def test_end_mark_is_optional_as_in_docker(tmp_path, upload) -> None:
    await upload(tmp_path, FIRST)


async def test_file_that_tar_has_met_twice_is_kept(tmp_path) -> None:
    await unpack(tmp_path, FIRST + pack_header("./file", tarfile.LNKTYPE, "file") + END)
    assert (tmp_path / "file").read_text() == "new"


async def test_link_to_a_missing_file_keeps_the_old_one(tmp_path) -> None:
    (tmp_path / "file").write_text("old")
    with pytest.raises(RuntimeRefused, match="missing file"):
        await unpack(tmp_path, pack_header("file", tarfile.LNKTYPE, "gone") + END)
    assert (tmp_path / "file").read_text() == "old"


@pytest.mark.parametrize(
    ("kind", "link"),
    [
        (tarfile.LNKTYPE, "file"),
        (tarfile.LNKTYPE, "/file"),
        (tarfile.LNKTYPE, "../outside"),
        (tarfile.SYMTYPE, ""),
        (tarfile.GNUTYPE_SPARSE, ""),
        (tarfile.CONTTYPE, ""),
    ],
)
async def test_docker_gets_no_entry_that_it_would_only_delete(tmp_path, kind, link) -> None:
    with pytest.raises(RuntimeRefused, match="Docker can't"):
        await spool(tmp_path, FIRST + pack_header("./file", kind, link) + END)


@pytest.mark.parametrize("upload", [unpack, spool])
@pytest.mark.parametrize(
    "archive",
    [FIRST[: tarfile.BLOCKSIZE + 1], b"junk", b"junk" * 500],
    ids=["cut", "short", "long"],
)
async def test_bad_archive_is_blamed_and_keeps_the_old_file(tmp_path, upload, archive) -> None:
    (tmp_path / "file").write_text("old")
    with pytest.raises(RuntimeRefused, match="the input is cut off, or is no tar archive"):
        await upload(tmp_path, archive)
    assert (tmp_path / "file").read_text() == "old"
