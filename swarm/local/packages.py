"""Install the system packages that the quickstart needs.

This only happens when running as root on a system with apt-get. No package starts a daemon.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable

from swarm.worker.runtime.demo import has_static_busybox

BUSYBOX = "busybox-static"

_APT = ("apt-get", "-y", "-qq", "-o", "Dpkg::Use-Pty=0")


def missing_for_containers() -> list[str]:
    """Return the missing packages that the OCI runtime needs to run the demo image."""
    missing: list[str] = []
    if not (shutil.which("runc") or shutil.which("crun")):
        missing.append("runc")
    if shutil.which("ip") is None:
        missing.append("iproute2")
    if not has_static_busybox():
        missing.append(BUSYBOX)
    return missing


def install(packages: list[str], say: Callable[[str], None]) -> bool:
    """Install packages with apt-get, and return True on success."""
    if os.geteuid() != 0 or shutil.which("apt-get") is None:
        return False
    say(f"Installing with apt-get: {', '.join(packages)}")
    wanted = ("install", "--no-install-recommends", *packages)
    if _run_apt(*wanted) or (_run_apt("update") and _run_apt(*wanted)):
        return True
    say("The installation failed. Continuing without these packages.")
    return False


def _run_apt(*words: str) -> bool:
    done = subprocess.run(
        [*_APT, *words],
        env={**os.environ, "DEBIAN_FRONTEND": "noninteractive"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
    )
    return done.returncode == 0
