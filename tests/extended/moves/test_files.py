"""Odd and hostile files, and a full disk, in the transfers of a real cluster."""

from __future__ import annotations

import hashlib
import mmap
import os
import stat
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm import api
from tests.support.networks.lab import IMAGE, IMAGE_MOUNT, STATE, Lab, Node, start_lab
from tests.support.volumes.s3 import target_command
from tests.support.volumes.transfers import (
    await_end,
    check_logs,
    check_no_node_went_down,
    find_folder,
    find_volume,
    limit_upload,
    needs_copy_programs,
    refusal_of,
)
from tests.support.waiting import until

pytestmark = [needs_copy_programs, pytest.mark.timeout(600), pytest.mark.xdist_group("files")]

SECRET = b"only-in-the-etc-of-the-node"
SWAP_FOREVER = (
    "cd /data; while :; do busybox mkdir -p d; echo x >d/secret; busybox mv d gone; "
    "busybox ln -s /etc d; busybox rm -rf d gone; done"
)


def start_node(node: Node, runtime: str) -> None:
    """Start swarmd. The disk of n4 is small."""
    node.path("/etc/secret").write_bytes(SECRET)
    if node.name == "n4":
        node.shell(f"mkdir {STATE}/node && mount -t tmpfs -o size=200m tmpfs {STATE}/node")
    node.start_swarmd(runtime)


@pytest.fixture(scope="module", params=["oci", "docker"])
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    workers = 3 if request.param == "oci" else 2
    with start_lab(request.param, managers=1, workers=workers, start_node=start_node) as made:
        made.swarmctl(target_command(made, "spare", "node:n1"))
        yield made
        check_logs(made)


def create_service(lab: Lab, name: str, script: str = "busybox sleep 1d") -> Path:
    """Start a service on n2 that may move, and return the folder of its volume."""
    lab.swarmctl(
        f"service create -q --name {name} --constraint node.hostname==n2 {IMAGE_MOUNT} "
        f"--stop-grace-period 0s --mount src={name},dst=/data --entrypoint sh {IMAGE} -c '{script}'"
    )
    lab.swarmctl(f"service update -q --constraint-rm node.hostname==n2 {name}")
    return find_folder(lab, name)


def describe_files(folder: Path) -> dict[str, object]:
    def describe(path: Path) -> object:
        found = path.lstat()
        names = os.listxattr(path, follow_symlinks=False)
        attributes = {name: os.getxattr(path, name) for name in names}
        if not stat.S_ISREG(found.st_mode):
            return found.st_mode, found.st_uid, found.st_gid, attributes
        digest = hashlib.sha256(path.read_bytes()).hexdigest()
        return found.st_mode, found.st_uid, found.st_nlink, found.st_mtime_ns, attributes, digest

    return {str(path.relative_to(folder)): describe(path) for path in (folder, *folder.rglob("*"))}


def write_odd_files(folder: Path) -> None:
    for name in ("a", "b"):
        (folder / name).mkdir()
        (folder / name / "file").write_text(name)
    for name in ("mapped", "backdated", "linked", os.fsdecode(b"not-utf8-\xff")):
        (folder / name).write_bytes(b"old" * 4096)
    (folder / "split").hardlink_to(folder / "linked")
    (folder / "twin").hardlink_to(folder / "linked")
    with (folder / "sparse").open("wb") as file:
        file.truncate(50 << 20)
    os.setxattr(folder / "mapped", "user.colour", b"green")
    os.chown(folder, 70, 71)
    folder.chmod(0o750)


def change_quietly(folder: Path) -> None:
    """Change the odd files in ways that leave their sizes and times as they are."""
    with (folder / "mapped").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[:3] = b"new"
    for name in ("backdated", "split"):
        before = (folder / name).stat()
        if name == "split":
            (folder / name).unlink()
        (folder / name).write_bytes(b"new" * 4096)
        os.utime(folder / name, ns=(before.st_atime_ns, before.st_mtime_ns))
    for old, new in (("a", "c"), ("b", "a"), ("c", "b")):
        (folder / old).rename(folder / new)


def test_odd_files_arrive_exactly(lab: Lab) -> None:
    folder = create_service(lab, "odd")
    write_odd_files(folder)
    lab.swarmctl("backup create --target spare odd")
    (folder / "z-large").write_bytes(os.urandom(30 << 20))

    def count_sent() -> int:
        return lab.client.transfers.list(with_progress=True)[-1].progress.done_bytes

    # The files change after the first pass of the move has begun.
    with limit_upload(lab.nodes[1], "20mbit"):
        request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_MOVE, name="odd", to_node="n3")
        transfer = lab.client.transfers.create(request).transfers[0].transfer
        until(count_sent, saying="the first pass has begun")
        change_quietly(folder)
        expected = describe_files(folder)
        assert not await_end(lab, transfer.id).error
    lab.wait_for_tasks("odd", 1)
    moved = find_folder(lab, "odd")
    assert (moved != folder, describe_files(moved)) == (True, expected)
    assert (moved / "sparse").stat().st_blocks < 1000

    lab.swarmctl("backup create odd")
    (moved / "later").touch()
    lab.swarmctl("backup restore --force odd")
    assert describe_files(find_folder(lab, "odd")) == expected


def test_archive_becomes_a_volume_that_a_task_reads(lab: Lab, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("rows")
    archive = tmp_path.with_suffix(".tgz")
    subprocess.run(["tar", "-czf", archive, "-C", tmp_path, "."], check=True)
    error = lab.swarmctl(f"volume create --node n2 --from - new <{tmp_path}/file 2>&1 || true")
    assert "is no tar archive" in error
    lab.swarmctl(f"volume create --node n2 --from - new <{archive}")
    create_service(lab, "new")
    assert lab.swarmctl("exec new.1 busybox cat /data/file") == "rows"


def test_links_to_etc_lead_nowhere(lab: Lab) -> None:
    create_service(lab, "hostile", SWAP_FOREVER)
    for node in ("n3", "n2"):
        lab.swarmctl("backup create --target spare hostile")
        lab.swarmctl("backup restore --force hostile")
        lab.swarmctl(f"volume move --to {node} hostile")
    lab.swarmctl("service rm hostile")
    for node in lab.nodes:
        assert node.path("/etc/secret").read_bytes() == SECRET
        assert not node.shell(f"grep -rl --devices=skip {SECRET.decode()} {STATE} || true")


@pytest.mark.parametrize("lab", ["oci"], indirect=True)
def test_transfer_ends_before_it_fills_the_disk(lab: Lab) -> None:
    (create_service(lab, "large") / "file").write_bytes(os.urandom(300 << 20))
    (task,) = lab.wait_for_tasks("large", 1)
    assert "disk" in refusal_of(lab, "volume move --to n4 large")
    lab.swarmctl("backup create --target spare large")
    assert "disk" in refusal_of(lab, "backup restore --force --to n4 large")
    assert (find_volume(lab, "large").hostname, lab.wait_for_tasks("large", 1)) == ("n2", [task])

    def count_free_bytes() -> int:
        found = os.statvfs(lab.nodes[3].path(f"{STATE}/node"))
        return found.f_bavail * found.f_frsize

    until(lambda: count_free_bytes() > 150 << 20, saying="the partial copy is deleted")
    check_no_node_went_down(lab)
