"""When the profiles are loaded. tests/extended/vm_apparmor shows what they allow."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from swarm.worker.runtime import apparmor
from tests.support.needs import needs

PARSER = """#!/bin/sh
cd "${0%/*}"
echo >>calls
[ ! -e broken ] || { echo "Permission denied" >&2; exit 1; }
printf '%s (enforce)\\n' swarm-container swarm-sandbox >profiles
"""


@pytest.fixture
def kernel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a folder with the kernel's files, and with a parser that records its calls."""
    (tmp_path / "enabled").write_text("Y\n")
    (tmp_path / "calls").touch()
    (tmp_path / "apparmor_parser").write_text(PARSER)
    (tmp_path / "apparmor_parser").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(apparmor, "_ENABLED", tmp_path / "enabled")
    monkeypatch.setattr(apparmor, "_LOADED", tmp_path / "profiles")
    monkeypatch.setattr(apparmor, "_last_error", None)
    return tmp_path


def count_calls(kernel: Path) -> int:
    return len((kernel / "calls").read_text())


def test_older_profiles_are_replaced_once(kernel: Path) -> None:
    (kernel / "profiles").write_text("swarm-container (enforce)\nswarm-sandbox (enforce)\n")
    assert apparmor.ensure_profiles()
    assert apparmor.sandbox_prefix() == ("setpriv", "--apparmor-profile", "swarm-sandbox")
    assert count_calls(kernel) == 1


def test_removed_profile_is_loaded_again(kernel: Path) -> None:
    apparmor.ensure_profiles()
    (kernel / "profiles").write_text("swarm-sandbox (enforce)\n")
    assert apparmor.ensure_profiles()
    assert count_calls(kernel) == 2


def test_kernel_without_apparmor_gets_no_profiles(kernel: Path) -> None:
    (kernel / "enabled").write_text("N\n")
    assert (apparmor.sandbox_prefix(), count_calls(kernel)) == ((), 0)


def test_failure_is_logged_once_and_tried_again(
    kernel: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (kernel / "broken").touch()
    assert [apparmor.ensure_profiles(), apparmor.ensure_profiles()] == [False, False]
    [message] = caplog.messages
    assert "apparmor_parser failed (Permission denied)" in message
    assert apparmor.has_failed()
    (kernel / "broken").unlink()
    assert apparmor.ensure_profiles()
    assert not apparmor.has_failed()


@needs("apparmor_parser")
def test_real_parser_accepts_the_profiles() -> None:
    command = ["apparmor_parser", "--skip-kernel-load", "--skip-cache", apparmor.SOURCE]
    subprocess.run(command, check=True)
