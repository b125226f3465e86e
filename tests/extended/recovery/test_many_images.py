"""A cluster has more images than a node can report, or a user can load at once."""

import io
import json
import subprocess
import sys
from pathlib import Path

import pytest

from swarm.images.layout import Layout
from swarm.model.limits import IMAGES_PER_ARCHIVE_MAX, REPORTED_IMAGES_MAX
from swarm.node.state import StateFolder
from swarm.worker.images.archive import save_archives, write_manifest
from tests.support.loopback.daemons import Daemon, Daemons
from tests.support.waiting import until

COUNT = REPORTED_IMAGES_MAX + 100


def swarmctl(node: Daemon, *words: str | Path) -> None:
    program = Path(sys.executable).with_name("swarmctl")
    subprocess.run([program, "-H", f"unix://{node.socket}", *words], check=True)


def count_images(node: Daemon) -> int:
    return len(Layout(StateFolder(node.state_dir).images).pinned_digests())


@pytest.mark.timeout(1800)
def test_all_images_are_backed_up_restored_and_copied(daemons: Daemons, tmp_path: Path) -> None:
    (old,) = daemons.cluster(1)
    layout, archive, images = Layout(tmp_path / "layout"), tmp_path / "images.tar", []
    for number in range(COUNT):
        config = json.dumps({"os": "linux", "author": str(number), "rootfs": {"diff_ids": []}})
        images.append((write_manifest(layout, io.BytesIO(config.encode()), []), [f"app:{number}"]))
    for start in range(0, COUNT, IMAGES_PER_ARCHIVE_MAX):
        save_archives(layout, images[start : start + IMAGES_PER_ARCHIVE_MAX], archive)
        swarmctl(old, "image", "load", "-i", archive)
    until(lambda: len(old.node(old.name).node.description.images.digests) == REPORTED_IMAGES_MAX)

    (tmp_path / "passphrase").write_text("a long passphrase")
    files = ("--password-file", tmp_path / "passphrase", tmp_path / "backup")
    swarmctl(old, "cluster", "backup", *files)
    old.stop_hard()
    new = daemons.new().start()
    swarmctl(new, "cluster", "restore", *files)
    assert count_images(new) == COUNT

    worker = daemons.new().start()
    worker.join(new.tokens().worker, new.address)
    until(lambda: count_images(worker) == COUNT, 1500)
