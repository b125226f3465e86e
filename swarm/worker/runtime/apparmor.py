"""Loads our AppArmor profiles, for containers and sandboxes (docs/design/security.md).

A process without a profile isn't free of AppArmor. Each program that it starts gets the machine's
profile for that path, even inside a container.
"""

from __future__ import annotations

import logging
import shutil
import subprocess
import threading
from pathlib import Path

from swarm.model.limits import HANG_TIMEOUT_S

log = logging.getLogger(__name__)

CONTAINER_PROFILE = "swarm-container"
SANDBOX_PROFILE = "swarm-sandbox"
SOURCE = Path(__file__).with_name("apparmor_profiles")

_ENABLED = Path("/sys/module/apparmor/parameters/enabled")
_LOADED = Path("/sys/kernel/security/apparmor/profiles")

_lock = threading.Lock()
# This is None until this process has tried to load the profiles. Then it is the error, or "".
_last_error: str | None = None


def is_enabled() -> bool:
    """Return True if the kernel uses AppArmor."""
    try:
        return _ENABLED.read_text().startswith("Y")
    except OSError:
        return False


def load_profiles() -> None:
    """Load or replace our profiles. Raise OSError with the reason. This call blocks."""
    if (parser := _find_parser()) is None:
        raise OSError("the package apparmor isn't installed")
    command = (parser, "--replace", "--skip-cache", SOURCE)
    try:
        subprocess.run(command, capture_output=True, check=True, timeout=HANG_TIMEOUT_S)
    except subprocess.SubprocessError as error:
        said = " ".join((getattr(error, "stderr", b"") or b"").decode(errors="replace").split())
        raise OSError(f"apparmor_parser failed ({said or error})") from None


def ensure_profiles() -> bool:
    """Return True if our profiles are loaded, after loading them if necessary. This call blocks.

    A process loads them once to replace those of an older version, and again if an administrator
    has removed them, for example with `aa-remove-unknown`.
    """
    global _last_error
    if not is_enabled():
        return False
    with _lock:
        if _last_error == "" and _are_loaded():
            return True
        try:
            load_profiles()
            _last_error = ""
        except OSError as error:
            if str(error) != _last_error:
                log.warning("Containers and sandboxes get no AppArmor profile, because %s.", error)
            _last_error = str(error)
        return not _last_error


def has_failed() -> bool:
    """Return True if the latest attempt to load our profiles has failed, despite a parser."""
    return bool(_last_error and _find_parser())


def sandbox_prefix() -> tuple[str, ...]:
    """Return the words that run a command with the sandboxes' profile, if any. This call blocks."""
    return ("setpriv", "--apparmor-profile", SANDBOX_PROFILE) if ensure_profiles() else ()


def _find_parser() -> str | None:
    return shutil.which("apparmor_parser") or shutil.which("/sbin/apparmor_parser")


def _are_loaded() -> bool:
    try:
        names = {line.rpartition(" (")[0] for line in _LOADED.read_text().splitlines()}
    except OSError:
        return False
    return {CONTAINER_PROFILE, SANDBOX_PROFILE} <= names
