"""SeaweedFS as an S3 server, and plain restic as a user would run it without a cluster."""

from __future__ import annotations

import json
import shlex
import shutil
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from socketserver import ThreadingTCPServer

from tests.support.linux.namespaces import run_in_empty_network
from tests.support.needs import find_program, require
from tests.support.networks.callers import Caller
from tests.support.networks.lab import STATE, Lab, Node
from tests.support.waiting import until

PASSWORD = "password-of-the-backups"
SECRET_KEY = "secret-key-of-the-bucket"
_KEYS = {"AWS_ACCESS_KEY_ID": "swarm", "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
_PORT = 8333
HTTPS_HOST = "s3.example.com"
_ACTIONS_BY_IDENTITY = {"swarm": ["Admin"], "revoked": ["Admin"], "reader": ["Read", "List"]}
_CERTIFY = f"""
new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
$new -subj /CN=private-ca -keyout ca.key -out ca.pem
$new -subj /CN={HTTPS_HOST} -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key \
    -addext subjectAltName=DNS:{HTTPS_HOST} -addext basicConstraints=CA:FALSE
"""


class S3:
    """Serves a folder from a machine during a `with` block. The folder can outlive the machine.

    It also answers with HTTPS as HTTPS_HOST, with the certificate of a private CA.
    """

    def __init__(self, outside: Node | _Loopback, folder: Path) -> None:
        require("restic", "openssl")
        self.folder = folder
        self.location = f"s3:http://{outside.address}:{_PORT}/backups"
        self._outside = outside
        self._server: subprocess.Popen[bytes] | None = None
        self._actions_by_identity = dict(_ACTIONS_BY_IDENTITY)

    def __enter__(self) -> S3:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        identities = [
            {
                "name": name,
                "credentials": [{"accessKey": name, "secretKey": SECRET_KEY}],
                "actions": actions,
            }
            for name, actions in self._actions_by_identity.items()
        ]
        (self.folder / "s3.json").write_text(json.dumps({"identities": identities}))
        if not (self.folder / "ca.pem").exists():
            subprocess.run(
                ["sh", "-ec", _CERTIFY], cwd=self.folder, check=True, capture_output=True
            )
        flags = (
            f"-dir=. -ip={self._outside.address} -s3 -s3.config=s3.json -volume.max=100 "
            "-s3.port.https=443 -s3.cert.file=server.pem -s3.key.file=server.key "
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

    def revoke(self, identity: str) -> None:
        del self._actions_by_identity[identity]
        self.kill()
        self.start()

    def introduce(self, node: Node) -> None:
        """Let a machine resolve HTTPS_HOST, and give it the file /etc/private-ca.pem."""
        node.shell(f"echo {self._outside.address} {HTTPS_HOST} >>/etc/hosts")
        shutil.copy(self.folder / "ca.pem", node.path("/etc/private-ca.pem"))

    @staticmethod
    def format_keys(identity: str) -> str:
        return f"AWS_ACCESS_KEY_ID={identity}\nAWS_SECRET_ACCESS_KEY={SECRET_KEY}\n"

    def digest_objects(self, folder: str = "/buckets/backups") -> dict[str, str]:
        """Return the SHA-256 of each object in the bucket by its path, as the filer serves them."""
        filer = f"http://{self._outside.address}:8888"
        curl = "curl -sf --noproxy '*' -H 'Accept: application/json'"
        listed = self._outside.run(f"{curl} {filer}{folder}/?limit=9999")
        digest_by_path: dict[str, str] = {}
        for entry in json.loads(listed)["Entries"] or ():
            path = entry["FullPath"]
            if entry["Mode"] >> 31:  # This is Go's bit for a folder.
                digest_by_path |= self.digest_objects(path)
            else:
                digest_by_path[path] = self._outside.run(f"{curl} {filer}{path} | sha256sum")
        return digest_by_path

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


def serve_s3(lab: Lab, folder: Path) -> S3:
    return S3(lab.outside, folder)


@dataclass(frozen=True)
class _Loopback(Caller):
    address: str = "127.0.0.1"


@contextmanager
def serve_s3_on_loopback(folder: Path) -> Generator[tuple[S3, str]]:
    """Yield a server, and its location for the nodes on this machine.

    SeaweedFS takes many fixed ports. So it gets its own network, and a free port leads there.
    """

    def copy(source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    def relay(outer: socket.socket, _address: object, _server: object) -> None:
        with place.entered():
            inner = socket.create_connection((place.address, _PORT))
        with inner, ThreadPoolExecutor(1) as thread:
            thread.submit(copy, inner, outer)
            copy(outer, inner)

    with run_in_empty_network() as pid, ThreadingTCPServer(("127.0.0.1", 0), relay) as server:
        place = _Loopback(Path(f"/proc/{pid}"))
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            with S3(place, folder) as s3:
                yield s3, f"s3:http://127.0.0.1:{server.server_address[1]}/backups"
        finally:
            server.shutdown()


def target_command(lab: Lab, name: str, location: str, password: str = PASSWORD) -> str:
    """Write the files with a target's secrets, and return swarmctl's arguments that add it."""
    folder = lab.outside.path(STATE)
    (folder / "password").write_text(f"{password}\n")
    (folder / "keys").write_text(S3.format_keys("swarm"))
    keys = f"--env-file {folder}/keys" if location.startswith("s3:") else ""
    return f"backup target add --password-file {folder}/password {keys} {name} {location}"
