"""Each cause of a failed backup has its own error and notice, and harms no data."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.loopback.webhook import serve_webhook
from tests.support.networks.lab import IMAGE, IMAGE_MOUNT, STATE, Lab, start_lab
from tests.support.volumes.s3 import serve_s3, target_command
from tests.support.volumes.transfers import (
    check_logs,
    find_folder,
    find_volume,
    needs_copy_programs,
    refusal_of,
)
from tests.support.waiting import until

pytestmark = [needs_copy_programs, pytest.mark.timeout(600)]

# Maps each service to the words that its error and its notice must have.
WORDS_BY_SERVICE = {
    "locked": "password",
    "crowded": "full",
    "bare": "apt-get install restic",
    "cutoff": "Can't reach",
}


def create_service(lab: Lab, name: str, flags: str = "") -> None:
    lab.swarmctl(
        f"service create -d --name {name} --constraint node.hostname==n2 {IMAGE_MOUNT} "
        f"--env TASK_ID=idle --mount src={name},dst=/data {flags} {IMAGE}"
    )
    lab.wait_for_tasks(name, 1)
    (find_folder(lab, name) / "file").write_text(name)


def test_failed_backups_say_why_and_send_notices(tmp_path: Path) -> None:
    with (
        start_lab(managers=1, workers=2) as lab,
        serve_s3(lab, tmp_path) as s3,
        lab.outside.entered(),
        serve_webhook(lab.outside.address) as webhook,
    ):
        lab.client.channels.create("ops", webhook.url)
        _, home, spare = lab.nodes
        folder = f"{STATE}/node/worker/backups"
        spare.shell(f"mkdir -p {folder} && mount -t tmpfs -o size=200m tmpfs {folder}")
        lab.swarmctl(target_command(lab, "offsite", s3.location))
        lab.swarmctl(target_command(lab, "small", "node:n3"))
        for name in WORDS_BY_SERVICE:
            create_service(lab, name)
        older = ("crowded", "bare", "cutoff")
        for name, target in zip(older, ("small", "offsite", "offsite"), strict=True):
            lab.swarmctl(f"backup create --target {target} {name}")
        backups = [lab.swarmctl(f"backup ls -q -f type=backup {name}") for name in older]
        errors: dict[str, str] = {}

        s3.run_restic("locked", "init", password="the password of somebody else")
        errors["locked"] = refusal_of(lab, "backup create --target offsite locked")

        large = f"{find_volume(lab, 'crowded').mountpoint}/large"
        home.shell(f"head -c 300M /dev/urandom >{large}")
        errors["crowded"] = refusal_of(lab, "backup create --target small crowded")

        home.shell("mv $(command -v restic) /restic")
        errors["bare"] = refusal_of(lab, "backup create bare")
        home.shell("mv /restic /usr/bin/restic")

        s3.kill()
        errors["cutoff"] = refusal_of(lab, "backup create cutoff")
        assert WORDS_BY_SERVICE["cutoff"] in refusal_of(lab, "backup restore --force cutoff")
        s3.start()

        def has_notice(name: str, words: str) -> bool:
            return any(name in line and words in line for line in read_notices())

        def read_notices() -> list[str]:
            return "\n".join(webhook.messages).splitlines()

        for name, words in WORDS_BY_SERVICE.items():
            assert words in errors[name]
            until(lambda: has_notice(name, words), 180, f"a notice about {name}")  # noqa: B023
            assert (find_folder(lab, name) / "file").read_text() == name
        print(*read_notices(), sep="\n")

        assert [lab.swarmctl(f"backup ls -q -f type=backup {name}") for name in older] == backups
        home.shell(f"rm {large}")
        for name in older:
            assert lab.swarmctl(f"backup cp {name}:{name}/file - | tar -xO") == name
            lab.swarmctl(f"backup create {name}")
        until(lambda: has_notice("bare", "Resolved"), 180, "the notice of the next backup")
        check_logs(lab)


def test_schedule_backs_up_and_runs_the_hooks() -> None:
    with start_lab(managers=1, workers=1) as lab:
        lab.swarmctl(target_command(lab, "spare", "node:n1"))
        labels = (
            "swarm.backup=spare",
            "swarm.backup.schedule=* * * * *",
            "swarm.snapshot.before=echo dumped >/data/dump",
            "swarm.snapshot.after=busybox rm /data/dump",
        )
        create_service(lab, "app", " ".join(f"--label '{label}'" for label in labels))
        until(lambda: find_volume(lab, "app").coverage.last.id, 180, "a scheduled backup")
        lab.swarmctl("service update -d --label-add 'swarm.snapshot.before=exit 3' app")
        assert lab.swarmctl("backup cp app:app/dump - | tar -xO") == "dumped\n"
        assert not (find_folder(lab, "app") / "dump").exists()
        assert "swarm.snapshot.before" in refusal_of(lab, "backup create app")
        check_logs(lab)
