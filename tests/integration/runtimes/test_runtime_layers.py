"""Tests for unpacking and mounting layers with whiteouts, links and path traversal attempts."""

from __future__ import annotations

import asyncio
import gzip
import io
import lzma
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import swarm
from swarm.host.trees import tree_bytes
from swarm.images.compression import zstd
from swarm.images.layout import ImageDamaged, Layout, StoredImage
from swarm.images.room import NoRoom
from swarm.worker.drivers.monitored.contents import copier_command
from swarm.worker.drivers.oci.images import OciImages, layer_name, unpack_layer
from swarm.worker.runtime import jail
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.rootfs import (
    bind_folder,
    copy_up,
    mount_file_system,
    mount_overlay,
    read_inside,
    resolve_inside,
    unmount,
    unmount_below,
)
from tests.support.needs import needs

pytestmark = needs("root")


def layer(*members: tuple[str, bytes | str | None], prefix: str = "") -> bytes:
    """Build a layer from (name, content) pairs.

    Bytes make a file, "->x" a symlink, "=x" a hard link, and None a directory.
    """
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, content in members:
            info = tarfile.TarInfo(prefix + name)
            info.mode = 0o4755 if name.endswith("suid") else 0o755
            info.uid, info.gid, info.mtime = 12, 34, 1_000_000
            if isinstance(content, bytes):
                info.size = len(content)
                tar.addfile(info, io.BytesIO(content))
                continue
            if content is None:
                info.type = tarfile.DIRTYPE
            elif content.startswith("->"):
                info.type, info.linkname = tarfile.SYMTYPE, content[2:]
            else:
                info.type, info.linkname = tarfile.LNKTYPE, content[1:]
            tar.addfile(info)
    return buffer.getvalue()


def unpacked(data: bytes, directory: Path) -> str:
    directory.mkdir()
    with tempfile.NamedTemporaryFile() as archive:
        archive.write(data)
        archive.flush()
        return asyncio.run(unpack_layer(Path(archive.name), directory))


def special_entry(name: str, **fields: object) -> bytes:
    """Return the headers of one entry, which can be put in front of a layer."""
    info = tarfile.TarInfo(name)
    for field, value in fields.items():
        setattr(info, field, value)
    return info.tobuf()


@pytest.fixture
def mounted(tmp_path: Path):
    """Yield a function that mounts layers, lowest first, and returns the root directory.

    Equal layers share one folder, as they do on a node.
    """
    roots: list[Path] = []

    def mount(*layers: bytes) -> Path:
        paths = [tmp_path / f"layer{layers.index(data)}" for data in layers]
        for path, data in dict(zip(paths, layers, strict=True)).items():
            unpacked(data, path)
        for name in ("root", "upper", "work"):
            (tmp_path / name).mkdir()
        mount_overlay(tmp_path / "root", paths, tmp_path / "upper", tmp_path / "work")
        roots.append(tmp_path / "root")
        return tmp_path / "root"

    yield mount
    for root in roots:
        unmount(root)
    assert str(tmp_path) not in Path("/proc/self/mountinfo").read_text()


def test_owner_mode_time_and_digest(tmp_path: Path):
    data = layer(("d", None), ("d/suid", b"x"), ("d/hard", "=d/suid"))
    plain, packed = unpacked(data, tmp_path / "a"), unpacked(gzip.compress(data), tmp_path / "b")
    assert plain == packed
    found = (tmp_path / "a" / "d" / "suid").stat()
    assert (found.st_uid, found.st_gid, found.st_mode & 0o7777) == (12, 34, 0o4755)
    assert found.st_nlink == 2
    assert (tmp_path / "a" / "d").stat().st_mtime == 1_000_000


async def test_layer_is_rebuilt_from_its_unpacked_files(tmp_path: Path, monkeypatch):
    large = os.urandom(3 << 20)
    data = layer(
        ("large", large),
        ("hard", "=large"),
        ("twice", b"old"),
        ("twice", b"new"),
        ("escape", "->/../.."),
        ("escape/inside", b"stays in the layer"),
        ("was-a-file", b"x"),
        ("was-a-file", "->/large"),
        (".wh.gone", b"a whiteout with content"),
        ("long" * 50, b"\xff"),
    )
    layout = Layout(tmp_path / "images")
    diff_id, _ = layout.write_blob(io.BytesIO(data))
    image = StoredImage("", "", {"rootfs": {"diff_ids": [diff_id]}}, (diff_id,))
    images = OciImages(tmp_path, set, layout)
    assert await images.hold_layers(image)
    assert tree_bytes(tmp_path / "outlines") < len(large) // 100
    # After a reboot, a layer with a mark would be deleted.
    assert not list((tmp_path / "unsettled").iterdir())
    layout.remove_blobs([diff_id])
    await images.return_layers(image, [diff_id], layout, tmp_path)
    assert layout.blob_path(diff_id).read_bytes() == data

    (images.layer_path(layer_name(diff_id)) / "twice").write_text("rot")
    with pytest.raises(ImageDamaged):
        await images.return_layers(image, [diff_id], layout, tmp_path)
    layout.write_blob(io.BytesIO(data))
    assert await images.hold_layers(image)
    layout.remove_blobs([diff_id])
    await images.return_layers(image, [diff_id], layout, tmp_path)
    assert layout.blob_path(diff_id).read_bytes() == data

    # The store evicts an image after RuntimeRefused, so a killed helper must not raise that.
    monkeypatch.setattr(jail, "command_for", lambda *_: ["sh", "-c", "kill -9 $$"])
    with pytest.raises(RuntimeFailed):
        await images.return_layers(image, [diff_id], layout, tmp_path)
    assert list((tmp_path / "outlines").iterdir())
    await images.prune()
    assert not list((tmp_path / "outlines").iterdir())


def test_image_may_have_the_same_layer_twice(mounted):
    repeated = layer(("a", b"repeated"))
    root = mounted(repeated, layer(("a", b"middle"), ("b", b"middle")), repeated, layer(), layer())
    assert ((root / "a").read_text(), (root / "b").read_text()) == ("repeated", "middle")


def test_image_may_have_as_many_layers_as_in_docker(tmp_path: Path):
    layers = [tmp_path / f"{number:020}" for number in range(125)]
    for folder in (*layers, tmp_path / "root", tmp_path / "upper", tmp_path / "work"):
        folder.mkdir()
    for folder in layers:
        (folder / folder.name).touch()
    mount_overlay(tmp_path / "root", layers, tmp_path / "upper", tmp_path / "work")
    try:
        assert len(list((tmp_path / "root").iterdir())) == 125
    finally:
        unmount(tmp_path / "root")


def test_all_mounts_below_a_folder_are_removed(tmp_path: Path):
    folder = tmp_path / "a folder"
    for name in ("layer", "root", "upper", "work"):
        (folder / name).mkdir(parents=True)
    (folder / "layer" / "inner").mkdir()
    mount_overlay(folder / "root", [folder / "layer"], folder / "upper", folder / "work")
    for name in ("upper2", "work2"):
        (folder / name).mkdir()
    inner = folder / "root" / "inner"
    mount_overlay(inner, [folder / "layer"], folder / "upper2", folder / "work2")
    unmount_below(folder)
    assert str(tmp_path) not in Path("/proc/self/mountinfo").read_text()


def test_whiteouts_hide_files_of_lower_layers(mounted):
    root = mounted(
        layer(("a", b"1"), ("d", None), ("d/x", b"1"), ("e", None), ("e/old", b"1"), ("f", None)),
        layer((".wh.a", b""), ("d/.wh.x", b""), ("d/y", b"2"), ("e", None), ("e/.wh..wh..opq", b""),
              ("e/new", b"2"), (".wh.f", b"")),
    )  # fmt: skip
    found = sorted(str(path.relative_to(root)) for path in root.rglob("*"))
    assert found == ["d", "d/y", "e", "e/new"]


def test_layer_can_swap_files_and_directories(mounted):
    root = mounted(layer(("x", None), ("x/in", b"1"), ("y", b"1")), layer(("x", b"2"), ("y", None)))
    assert (root / "x").read_bytes() == b"2"
    assert (root / "y").is_dir()


@pytest.mark.parametrize("prefix", ["../../../", "/", "./../", "a/../../../"])
def test_escaping_paths_stay_inside_the_root(tmp_path: Path, prefix: str):
    unpacked(layer(("escaped", b"x"), prefix=prefix), tmp_path / "in")
    assert [path.name for path in tmp_path.iterdir()] == ["in"]
    assert (tmp_path / "in" / "escaped").exists()


def test_escaping_links_stay_inside_the_root(tmp_path: Path):
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "file").write_text("mine")
    data = layer(
        ("up", "->../outside"),
        ("abs", f"->{outside}"),
        ("abs/file", b"theirs"),
    )
    with pytest.raises(RuntimeRefused):
        unpacked(data, tmp_path / "in")  # The link's target doesn't exist inside the chroot.
    unpacked(layer(("d", None), ("s", "->/d"), ("s/file", b"in")), tmp_path / "in2")
    assert (tmp_path / "in2" / "d" / "file").read_text() == "in"
    with pytest.raises(RuntimeRefused):
        unpacked(layer(("h", f"={outside}/file")), tmp_path / "in3")
    assert (outside / "file").read_text() == "mine"


SMALL_LAYER = layer(("d", None), ("d/" + "long" * 40, b"1"), ("s", "->d"), ("s/.wh.x", b""))


@pytest.mark.parametrize("data", [b"no tar at all" * 100, layer(("x", b"1" * 5000))[:3000]])
def test_incomplete_layer_is_refused(tmp_path: Path, data: bytes):
    with pytest.raises(RuntimeRefused):
        unpacked(data, tmp_path / "in")


@pytest.mark.parametrize("size", [0, 512 + 5, 512 + 100, 1024])
@pytest.mark.parametrize("encode", [bytes, gzip.compress])
async def test_layer_needs_no_padding_as_in_docker(tmp_path: Path, size: int, encode):
    data, layout = layer(("file", b"whole"))[:size], Layout(tmp_path / "images")
    blob, _ = layout.write_blob(io.BytesIO(encode(data)))
    diff_id, _ = layout.write_blob(io.BytesIO(data))
    image = StoredImage("", "", {"rootfs": {"diff_ids": [diff_id]}}, (blob,))
    images = OciImages(tmp_path, set, layout)
    [folder] = await images.unpack_layers(image)
    assert [path.read_bytes() for path in folder.iterdir()] == ([b"whole"] if size else [])

    await images.hold_layers(image)
    layout.remove_blobs([diff_id])
    await images.return_layers(image, [diff_id], layout, tmp_path)
    assert layout.blob_path(diff_id).read_bytes() == data


@st.composite
def damaged_layers(draw: st.DrawFn) -> bytes:
    """Change some bytes of a layer's headers, but keep their checksums right."""
    data = bytearray(SMALL_LAYER[:3584])
    for at, byte in draw(st.lists(st.tuples(st.integers(0, 3583), st.integers(0, 255)))):
        data[at] = byte
    for at in range(0, len(data), tarfile.BLOCKSIZE):
        if data[at + 257 : at + 262] == b"ustar":
            data[at + 148 : at + 156] = b" " * 8
            data[at + 148 : at + 155] = b"%06o\0" % sum(data[at : at + tarfile.BLOCKSIZE])
    packed = draw(st.sampled_from([bytes, gzip.compress, lzma.compress]))(data)
    return packed[: draw(st.none() | st.integers(0, len(packed)))]


@settings(max_examples=25)
@given(damaged_layers())
def test_damaged_layer_is_unpacked_or_refused_in_one_line(data: bytes):
    with tempfile.TemporaryDirectory() as folder:
        try:
            result = unpacked(data, Path(folder, "in"))
        except (RuntimeRefused, RuntimeFailed) as error:
            result = str(error)
    assert result.isprintable()
    assert not result.startswith("exit code")


@pytest.fixture(scope="module")
def marked_root(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Yield a mounted root in which each file of Python and of swarm is a marker."""
    root = tmp_path_factory.mktemp("marked")
    marker = root / "marker"
    marker.write_text("# coding: cp850\nopen('/ran', 'w').close()\n")
    libraries = (Path(os.__file__).parent, Path(swarm.__file__).parent)
    paths = [path for one in libraries for path in one.rglob("*") if path.suffix in (".py", ".so")]
    for path in paths:
        if not path.is_relative_to(libraries[0] / "site-packages"):
            inside = root / path.relative_to("/")
            inside.parent.mkdir(parents=True, exist_ok=True)
            inside.hardlink_to(marker)
    # glibc would wait forever if it looked for its NSS libraries.
    (root / "etc").mkdir(exist_ok=True)
    os.mkfifo(root / "etc/nsswitch.conf")
    bind_folder(root, root)
    yield root
    unmount(root)


@pytest.mark.parametrize(
    "data",
    [
        special_entry("last", uid=2**40),
        special_entry("last", pax_headers={"mtime": "nan", "hdrcharset": "cp850"}),
        gzip.compress(SMALL_LAYER)[:20] + bytes(600),
        lzma.compress(SMALL_LAYER)[:40] + bytes(600),
    ],
    ids=["owner", "time", "gzip", "xz"],
)
def test_damaged_archive_cannot_run_foreign_modules(marked_root: Path, data: bytes):
    unpacker = jail.command_for("swarm.worker.drivers.oci.unpack", str(marked_root), "0", "")
    files = {"root": str(marked_root), "binds": (), "read_only": False}
    for command in (unpacker, copier_command(files, "write", "/")):
        done = subprocess.run(command, input=data, capture_output=True, check=False)
        assert done.returncode == jail.EXIT_REFUSED
        assert done.stderr.decode().isprintable()
        assert b"can't open the container" not in done.stderr
    subprocess.run(copier_command(files, "read", "/marker"), capture_output=True, check=True)
    assert not (marked_root / "ran").exists()


HELPER = """
import codecs, ctypes, os, socket, sys, warnings
from swarm.worker.runtime import jail

def main():
    jail.enter(sys.argv[1], jail.WRITE_FILES)
    warnings.warn("printing this would import linecache")
    for attempt in (
        lambda: __import__("traceback"),
        lambda: __import__("pwd"),
        lambda: codecs.lookup("cp850"),
        lambda: ctypes.CDLL("libm.so.6"),
        lambda: socket.getaddrinfo(b"name", 1),
        lambda: os.execv("/marker", ["marker"]),
        lambda: os.chroot("/etc"),
        lambda: os.setuid(1),
        lambda: bytearray(2 * jail.MEMORY_BYTES_MAX),
    ):
        try:
            attempt()
        except (ImportError, LookupError, PermissionError, MemoryError):
            print("refused")
    raise KeyboardInterrupt
"""


def test_jailed_helper_cannot_load_code_or_leave(marked_root: Path, tmp_path: Path):
    (tmp_path / "helper.py").write_text(HELPER)
    command = jail.command_for("helper", str(marked_root))
    program = command.index("-c") + 1
    command[program] = f"import sys; sys.path.append({str(tmp_path)!r}); {command[program]}"
    done = subprocess.run([sys.executable, "-u", *command[1:]], capture_output=True, check=False)
    assert (done.stdout.split(), done.stderr) == ([b"refused"] * 9, b"KeyboardInterrupt")
    assert not (marked_root / "ran").exists()


def test_layer_keeps_capabilities_but_cannot_command_overlayfs(tmp_path: Path):
    names = ("security.capability", "user.note", "trusted.overlay.redirect", "com.apple.provenance")
    capability = "\1\0\0\2\0\4" + "\0" * 14
    headers = {f"SCHILY.xattr.{name}": capability for name in names}
    unpacked(special_entry("ping", pax_headers=headers) + layer(), tmp_path / "in")
    assert set(os.listxattr(tmp_path / "in/ping")) & set(names) == set(names[:2])


def test_opaque_mark_stays_inside_the_layer(tmp_path: Path):
    unpacked(layer(("d/.wh..wh..opq", b""), ("d", f"->{tmp_path}")), tmp_path / "in")
    assert "trusted.overlay.opaque" not in os.listxattr(tmp_path)


def test_huge_header_is_refused_unread(tmp_path: Path):
    with pytest.raises(RuntimeRefused, match="a header in it says"):
        unpacked(special_entry("x", type=tarfile.GNUTYPE_LONGNAME, size=1 << 32), tmp_path / "in")


@pytest.fixture
def small_disk(tmp_path: Path):
    mount_file_system("tmpfs", tmp_path, "tmpfs", 0, "size=4m,nr_inodes=200")
    yield tmp_path
    unmount(tmp_path)


@pytest.mark.parametrize(("files", "size"), [(1, 4 << 20), (300, 0)], ids=["bytes", "inodes"])
def test_layer_cannot_fill_the_disk(small_disk: Path, files: int, size: int):
    data = gzip.compress(layer(*((str(number), bytes(size)) for number in range(files))))
    with pytest.raises(RuntimeFailed, match="this node's disk is full"):
        unpacked(data, small_disk / "in")


def test_hard_links_cannot_fill_the_disk_as_a_volume(small_disk: Path):
    links = ((str(number), "=file") for number in range(9))
    unpacked(layer(("file", bytes(1 << 20)), *links), small_disk / "in")
    with pytest.raises(NoRoom):
        copy_up(small_disk / "in", small_disk / "volume")


def test_zstd_layer_with_many_frames_is_unpacked(tmp_path: Path):
    data = layer(("file", b"content"))
    skippable = b"\x5e\x2a\x4d\x18\x02\0\0\0hi"
    frames = [skippable, zstd.compress(data[:515]), skippable, zstd.compress(data[515:]), skippable]
    unpacked(b"".join(frames), tmp_path / "in")
    assert (tmp_path / "in" / "file").read_bytes() == b"content"


def test_zstd_layer_cannot_ask_for_much_memory(tmp_path: Path):
    with pytest.raises(RuntimeRefused, match="too much memory"):
        unpacked(b"\x28\xb5\x2f\xfd\0\xa0" + bytes(600), tmp_path / "in")  # a window of 1 GiB


def test_symlinks_are_resolved_inside_the_root(tmp_path: Path):
    root = tmp_path / "root"
    (root / "etc").mkdir(parents=True)
    (root / "etc" / "real").write_text("in")
    (root / "etc" / "passwd").symlink_to("/etc/real")
    (root / "up").symlink_to("../../../../etc")
    (root / "loop").symlink_to("loop")
    assert read_inside(root, "etc/passwd") == "in"
    assert resolve_inside(root, "/up/real") == root / "etc" / "real"
    assert read_inside(root, "etc/none") == ""
    assert read_inside(root, "etc") == ""
    with pytest.raises(RuntimeRefused):
        resolve_inside(root, "loop")


def test_new_volume_is_filled_from_the_image(tmp_path: Path):
    source, volume = tmp_path / "source", tmp_path / "volume"
    (source / "d").mkdir(parents=True)
    (source / "d" / "file").write_text("x")
    (source / "d" / "file").chmod(0o640)
    os.chown(source / "d" / "file", 12, 34)
    (source / "link").symlink_to("/nowhere")
    volume.mkdir()
    copy_up(source, volume)
    found = (volume / "d" / "file").stat()
    assert (found.st_uid, found.st_gid, found.st_mode & 0o777) == (12, 34, 0o640)
    assert (volume / "link").readlink() == Path("/nowhere")
    shutil.rmtree(volume)
