"""Run the dashboard's server, `swarmctl ui`."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from swarm.security import certificates

_WITH_SESSION = """
import runpy
from swarm.gateways.dashboard import access
access.SESSION_S = {}
runpy.run_module("swarm.cli", run_name="__main__")
"""


@dataclass(frozen=True)
class Dashboard:
    """A running `swarmctl ui`. `link` is what it has printed."""

    link: str
    pid: int

    @property
    def url(self) -> str:
        return "://".join(urlsplit(self.link)[:2])


@contextmanager
def run_dashboard(
    environment: Mapping[str, str], *flags: str, session_s: float = 0
) -> Generator[Dashboard]:
    """Run `swarmctl ui` on a free port. Afterwards, check that it stops without an error.

    With `session_s`, a login lasts only that long.
    """
    program = ("-c", _WITH_SESSION.format(session_s)) if session_s else ("-m", "swarm.cli")
    command = [sys.executable, *program, "ui", "--no-browser", "--listen", "127.0.0.1:0"]
    pipes: Any = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([*command, *flags], env=environment, **pipes) as process:
        try:
            assert process.stdout is not None
            link = process.stdout.readline().strip()
            assert link, process.communicate()[1]
            yield Dashboard(link, process.pid)
        finally:
            process.terminate()
            try:
                _, errors = process.communicate(timeout=60)
            finally:
                process.kill()
    assert (process.returncode, errors) == (0, "The dashboard runs until you press Ctrl-C.\n"), (
        errors
    )


def write_certificate(folder: Path) -> tuple[str, ...]:
    """Write a new certificate for 127.0.0.1, and return the flags for `swarmctl ui`."""
    now, keys = datetime.now(UTC), certificates.create_request()
    root = certificates.create_root("c", now=now)
    pem = certificates.issue_registry_certificate(
        root, keys.csr_pem, hosts=["127.0.0.1"], cluster_id="c", now=now
    )
    for name, content in (("ca", root.certificate_pem), ("cert", pem), ("key", keys.key_pem)):
        (folder / f"{name}.pem").write_bytes(content)
    return f"--tls-cert={folder}/cert.pem", f"--tls-key={folder}/key.pem"
