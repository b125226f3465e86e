"""Tests that a malicious build context can't change files outside its folder."""

import asyncio
import copy
import io
import tarfile

import pytest

from swarm import api
from swarm.api.v1.buildkit_pb2 import BuildkitPacket
from swarm.host.background import cooperative_iter
from swarm.images.context import CAPABILITIES
from swarm.worker.builds.folders import Folders, unpack_context, write_folder
from swarm.worker.runtime.driver import RuntimeRefused


def member(name, kind=tarfile.REGTYPE, link="", content=b"", mode=0o666):
    info = tarfile.TarInfo(name)
    info.type, info.linkname, info.size, info.mode = kind, link, len(content), mode
    return info, content


@pytest.fixture
def context(tmp_path):
    def make(*members):
        archive = tmp_path / "context.tar"
        with tarfile.open(archive, "w") as tar:
            for info, content in members:
                tar.addfile(info, io.BytesIO(content))
        return archive

    return make


@pytest.fixture
def victim(tmp_path):
    path = tmp_path / "victim"
    path.write_text("mine")
    path.chmod(0o600)
    return path


HOSTILE = {
    "an absolute name": [member("{victim}", content=b"x")],
    "a name with ..": [member("a/../../victim", content=b"x")],
    "a hard link": [member("h", tarfile.LNKTYPE, "../victim")],
    "an absolute hard link": [member("h", tarfile.LNKTYPE, "{victim}")],
    "a file through a link": [
        member("out", tarfile.SYMTYPE, ".."),
        member("out/victim", content=b"x"),
    ],
    "a hard link through a link": [
        member("out", tarfile.SYMTYPE, ".."),
        member("h", tarfile.LNKTYPE, "out/victim"),
    ],
    "a file over a link": [
        member("l", tarfile.SYMTYPE, "{victim}"),
        member("l", content=b"x"),
    ],
    "a folder over a link": [
        member("l", tarfile.SYMTYPE, ".."),
        member("l", tarfile.DIRTYPE, mode=0o777),
    ],
    "a hard link to a link": [
        member("l", tarfile.SYMTYPE, "{victim}"),
        member("h", tarfile.LNKTYPE, "l"),
    ],
    "a device": [member("zero", tarfile.CHRTYPE)],
}


@pytest.mark.parametrize("what", HOSTILE)
def test_escaping_context_is_rejected_and_changes_nothing(what, tmp_path, context, victim):
    members = copy.deepcopy(HOSTILE[what])
    for info, _ in members:
        info.name = info.name.replace("{victim}", str(victim))
        info.linkname = info.linkname.replace("{victim}", str(victim))
    before = tmp_path.stat().st_mode
    with pytest.raises(RuntimeRefused, match="The build context can't be used"):
        unpack_context(context(*members), api.BuildSettings())
    assert victim.read_text() == "mine"
    assert victim.stat().st_mode & 0o777 == 0o600
    assert victim.stat().st_nlink == 1
    assert tmp_path.stat().st_mode == before


def test_links_that_point_outside_are_kept_unchanged(tmp_path, context):
    archive = context(
        member("bin", tarfile.SYMTYPE, "/usr/bin"),
        member("a", content=b"x"),
        member("b", tarfile.LNKTYPE, "a"),
    )
    unpack_context(archive, api.BuildSettings(dockerfile="a"))
    assert (tmp_path / "context/bin").readlink().as_posix() == "/usr/bin"
    assert (tmp_path / "context/b").read_bytes() == b"x"


@pytest.mark.parametrize("name", ["{victim}", "../victim", "link", "fifo", "none"])
def test_dockerfile_must_be_a_file_inside_the_context(name, tmp_path, context, victim):
    archive = context(
        member("link", tarfile.SYMTYPE, str(victim)), member("fifo", tarfile.FIFOTYPE)
    )
    settings = api.BuildSettings(dockerfile=name.replace("{victim}", str(victim)))
    with pytest.raises(RuntimeRefused, match="The build context has no Dockerfile"):
        unpack_context(archive, settings)


LINK = 1 << 27


async def send_listing(*answers: api.ContextAnswer) -> list[BuildkitPacket]:
    """Return what a BuildKit that wants no file gets from a client with these answers."""
    sent = asyncio.Queue[BuildkitPacket]()
    folders = Folders(lambda _: cooperative_iter(answers))
    await folders.transfer(api.ContextQuery.Listing(), cooperative_iter(()), sent.put)
    return [sent.get_nowait() for _ in range(sent.qsize())]


@pytest.mark.parametrize(
    "fields",
    [
        {"path": b"../a"},
        {"path": b"/a"},
        {"path": b"device", "mode": 1 << 26},
        {"path": b"hard link", "link_target": b"../../etc/passwd"},
        {"path": b"folder and link", "mode": 1 << 31 | LINK, "link_target": b"/"},
        {"path": b"a", "attributes": {"trusted.overlay.redirect": b"/"}},
        {"path": b"a", "mode": LINK, "link_target": b"/b", "attributes": {CAPABILITIES: b""}},
    ],
)
async def test_hostile_entry_never_reaches_buildkit(fields):
    with pytest.raises(RuntimeRefused, match="invalid entry"):
        await send_listing(api.ContextAnswer(entries=[fields], is_last=True))


async def test_client_cannot_set_buildkits_other_fields():
    plain = api.ContextEntry(path=b"a").SerializeToString()
    with_device_number = api.ContextEntry.FromString(plain + b"\x40\x07")
    first, *_ = await send_listing(api.ContextAnswer(entries=[with_device_number], is_last=True))
    assert first.entry.SerializeToString() == plain


async def test_node_matches_no_patterns_of_a_dockerfile(tmp_path):
    sent, listing = asyncio.Queue[BuildkitPacket](), api.ContextQuery.Listing(paths=["*a*a*b"])
    await write_folder(tmp_path, {"aaa": ""}).transfer(listing, cooperative_iter(()), sent.put)
    assert sent.get_nowait().entry.path == b"aaa"


@pytest.mark.parametrize("content", [".env\n".encode("utf-16"), "für\n".encode("latin-1")])
def test_ignore_file_that_a_client_misreads_is_refused(context, content):
    archive = context(member("Dockerfile"), member("./.dockerignore", content=content))
    with pytest.raises(RuntimeRefused, match=r"\.dockerignore:1: .* Save the file as UTF-8"):
        unpack_context(archive, api.BuildSettings())


def test_byte_order_mark_is_refused_only_if_misread(context, tmp_path):
    files = [member("Dockerfile"), member(".dockerignore", content="*\n".encode("utf-8-sig"))]
    unpack_context(context(*files), api.BuildSettings())
    archive = context(*files, member(".env")).rename(tmp_path / "misread.tar")
    with pytest.raises(RuntimeRefused, match=r"sent '\.env', .* without a byte order mark"):
        unpack_context(archive, api.BuildSettings())
