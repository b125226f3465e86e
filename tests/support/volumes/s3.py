"""SeaweedFS as an S3 server, and plain restic as a user would run it without a cluster."""

from __future__ import annotations

import json
import shlex
import subprocess
import tempfile
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from tests.support.needs import find_program, require
from tests.support.networks.lab import STATE, Lab
from tests.support.waiting import until

PASSWORD = "password-of-the-backups"
SECRET_KEY = "secret-key-of-the-bucket"
_KEYS = {"AWS_ACCESS_KEY_ID": "swarm", "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
_PORT = 8333


class S3:
    """Serves a folder from a lab's outside machine. The folder can outlive the lab."""

    def __init__(self, lab: Lab, folder: Path) -> None:
        require("restic")
        self.folder = folder
        self.location = f"s3:http://{lab.outside.address}:{_PORT}/backups"
        self._outside = lab.outside
        self._server: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        credentials = {"accessKey": _KEYS["AWS_ACCESS_KEY_ID"], "secretKey": SECRET_KEY}
        identity = {"name": "swarm", "credentials": [credentials], "actions": ["Admin"]}
        (self.folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        flags = (
            f"-dir=. -ip={self._outside.address} -s3 -s3.config=s3.json -volume.max=100 "
            "-master.volumeSizeLimitMB=1024 -master.telemetry=false -master.peers=none"
        )
        # SeaweedFS has sockets with fixed names in /tmp, so two servers would use each other's.
        script = f'exec 3<"$0"; mount --bind . /tmp; cd /tmp; exec /proc/self/fd/3 server {flags}'
        isolated = ("setpriv", "--pdeathsig", "KILL", "unshare", "--mount")
        command = [*isolated, "sh", "-ec", script, find_program("weed")]
        with self._outside.entered(), (self.folder / "log").open("a") as log:
            self._server = subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log)
        ping = f"curl -s {self.location.removeprefix('s3:')} || true"
        until(lambda: self._outside.run(ping), saying="S3 answers")
        # The server answers some seconds before it can store a file.
        until(
            lambda: "created" in self.run_restic(f"probe-{time.time_ns()}", "init || true"),
            saying="S3 stores a file",
        )

    def kill(self) -> None:
        if self._server is not None:
            self._server.kill()
            self._server.wait()

    def run_restic(self, repository: str, arguments: str, password: str = PASSWORD) -> str:
        variables = shlex.join(f"{name}={value}" for name, value in _KEYS.items())
        return self._outside.run(
            f"env {variables} RESTIC_PASSWORD={shlex.quote(password)} "
            f"restic --no-cache -r {self.location}/{repository} {arguments}"
        )

    @contextmanager
    def restored(self, repository: str, backup_id: str) -> Generator[Path]:
        """Restore a backup with plain restic, and yield the folder that has its volumes."""
        with tempfile.TemporaryDirectory() as folder:
            self.run_restic(repository, f"restore {backup_id} --target {folder}")
            self._outside.run(f"chmod 755 {folder} {folder}/volumes")
            yield Path(folder, "volumes")


@contextmanager
def serve_s3(lab: Lab, folder: Path) -> Generator[S3]:
    s3 = S3(lab, folder)
    try:
        s3.start()
        yield s3
    finally:
        s3.kill()


def target_command(lab: Lab, name: str, location: str, password: str = PASSWORD) -> str:
    """Write the files with a target's secrets, and return swarmctl's arguments that add it."""
    folder = lab.outside.path(STATE)
    (folder / "password").write_text(f"{password}\n")
    (folder / "keys").write_text("".join(f"{key}={value}\n" for key, value in _KEYS.items()))
    keys = f"--env-file {folder}/keys" if location.startswith("s3:") else ""
    return f"backup-target add --password-file {folder}/password {keys} {name} {location}"
