"""One command brings a cluster back on a new machine, with its images and its data."""

from pathlib import Path

import pytest

from tests.support.networks.lab import IMAGE, IMAGE_MOUNT, start_lab
from tests.support.volumes.database import Database
from tests.support.volumes.s3 import serve_s3, target_command
from tests.support.volumes.transfers import needs_copy_programs, refusal_of

pytestmark = [needs_copy_programs, pytest.mark.timeout(600)]


def test_one_command_restores_state_images_and_volumes(tmp_path: Path) -> None:
    (tmp_path / "s3").mkdir()
    (tmp_path / "passphrase").write_text("a long passphrase")
    files = f"--password-file {tmp_path}/passphrase {tmp_path}/swarm.backup"
    with start_lab(managers=1, workers=1) as lab, serve_s3(lab, tmp_path / "s3") as s3:
        lab.swarmctl(target_command(lab, "offsite", s3.location))
        lab.swarmctl("swarm update --failover 40s")  # The restore waits this long for the worker.
        database = Database(lab)
        database.create_service("--label swarm.backup=offsite")
        lab.swarmctl("service update -d --constraint-rm node.role==worker db")
        database.fill()
        flags = f"{IMAGE_MOUNT} --env TASK_ID=1 --mount src=uploads,dst=/uploads"
        lab.swarmctl(f"service create -q --name unsaved {flags} {IMAGE}")
        # The state is older than the volumes' first backup, and doesn't know about it.
        lab.swarmctl(f"cluster backup {files}")
        with database.loaded() as load:
            commits = load.await_commit()
            lab.swarmctl("backup create db_data")
        lab.swarmctl("service scale db=0")

    with start_lab(managers=1, workers=1) as lab, serve_s3(lab, tmp_path / "s3"):
        for node in reversed(lab.nodes):
            node.swarmctl("leave --force")
        error = refusal_of(lab, f"cluster restore --volumes {files}")

        assert "uploads of" in error
        assert "db_data of" not in error
        database.lab = lab
        database.check_sound(commits)
        lab.swarmctl("volume abandon --force uploads")
        assert lab.swarmctl("exec unsaved.1 busybox ls /uploads") == ""
        lab.swarmctl("backup create db_data")
