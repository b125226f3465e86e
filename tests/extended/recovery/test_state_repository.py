"""The repository of the cluster's state, in a target on a node."""

import os
import shutil
from pathlib import Path

import pytest

from swarm.host.trees import tree_bytes
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.networks.lab import IMAGE, STATE, start_lab
from tests.support.volumes.s3 import PASSWORD, target_command
from tests.support.volumes.transfers import find_folder, needs_copy_programs, refusal_of

pytestmark = [needs_copy_programs, pytest.mark.timeout(600)]

IMAGE_BYTES = 20 << 20


def test_state_returns_from_a_folder_but_not_from_a_forgery(tmp_path: Path) -> None:
    with start_lab(managers=1, workers=1) as lab:
        n1, n2 = lab.nodes
        entries = [Entry("noise", os.urandom(IMAGE_BYTES))]
        write_archive(tmp_path / "large.tar", "large:1", entries, {})
        lab.swarmctl(f"image load <{tmp_path}/large.tar")
        lab.create_service("web", "--mount src=files,dst=/data --constraint node.role==manager")
        lab.wait_for_tasks("web", 1)
        (find_folder(lab, "files") / "file").write_text("data")
        lab.swarmctl(target_command(lab, "spare", "node:n2"))
        target = n2.path(f"{STATE}/node/worker/backups/spare")
        lab.swarmctl("backup create")
        first_bytes = tree_bytes(target / "_cluster")
        lab.swarmctl("backup create _cluster")
        assert IMAGE_BYTES < first_bytes < tree_bytes(target / "_cluster") < first_bytes + (1 << 20)
        assert len(lab.swarmctl("backup ls -q _cluster").split()) == 2
        shutil.copytree(target, n1.path("/srv/saved"))

        # A worker knows the master key of its service's repository.
        shutil.rmtree(target / "_cluster")
        shutil.copytree(target / "web", target / "_cluster")
        forged_bytes = tree_bytes(target / "_cluster")
        assert "may have been swapped" in refusal_of(lab, "backup create _cluster")
        assert tree_bytes(target / "_cluster") == forged_bytes
        shutil.copytree(target, n1.path("/srv/forged"))

        for node in (n2, n1):
            node.swarmctl("leave --force")
        n1.shell(f"rm -r {STATE}/node/worker; echo {PASSWORD} >/pw")
        restore = "cluster restore --password-file /pw"
        assert "doesn't open" in n1.swarmctl(f"{restore} /srv/forged 2>&1 || true")
        print(n1.swarmctl(f"{restore} --volumes /srv/saved"))
        assert n1.swarmctl("exec web.1 busybox cat /data/file") == "data"

        n1.swarmctl("leave --force")
        n1.shell(f"rm -r {STATE}/node/worker")
        n1.shell("restic --no-cache -p /pw -r /srv/saved/_cluster restore latest -t /srv/plain")
        folder = "/srv/plain/volumes/_cluster"
        assert IMAGE in n1.swarmctl(f"{restore} {folder}/state 2>&1")
        n1.shell(f"tar -C {folder}/images -cf /srv/images.tar .")
        n1.swarmctl("image load </srv/images.tar")
        n1.swarmctl("image save large:1 >/dev/null")
