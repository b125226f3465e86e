"""Run the dashboard's server, `swarmctl ui`."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit


@dataclass(frozen=True)
class Dashboard:
    """A running `swarmctl ui`. `link` is what it has printed."""

    link: str
    pid: int

    @property
    def url(self) -> str:
        return f"http://{urlsplit(self.link).netloc}"


@contextmanager
def run_dashboard(environment: Mapping[str, str], *flags: str) -> Generator[Dashboard]:
    """Run `swarmctl ui` on a free port. Afterwards, check that it stops without an error."""
    command = [sys.executable, "-m", "swarm.cli", "ui", "--no-browser", "--listen", "127.0.0.1:0"]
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
