"""Tests for the warning about a runc with known escapes."""

import gzip
from pathlib import Path

import pytest

from swarm.node.runc_escapes import warn_of_escapes

AFFECTED = ("1.0.0~rc93+ds1", "1.1.15+ds1", "1.2.7", "1.3.0-0ubuntu2", "1.3.2", "1.4.0-rc.2")
OTHERS = ("1.2.8", "1.2.10", "1.3.3-0ubuntu1~24.04.2", "1.4.0-rc.3", "1.4.0", "2.0.0", "unknown")


def install_runc(prefix: Path, version: str) -> Path:
    (program := prefix / "sbin/runc").parent.mkdir(parents=True)
    program.write_text(f"#!/bin/sh\necho 'runc version {version}'\n")
    program.chmod(0o755)
    return program


@pytest.mark.parametrize("version", AFFECTED + OTHERS)
def test_only_affected_versions_get_a_warning(tmp_path: Path, version: str) -> None:
    assert bool(warn_of_escapes(install_runc(tmp_path, version))) == (version in AFFECTED)


def test_distributions_fix_counts_only_for_its_own_runc(tmp_path: Path) -> None:
    (changelog := tmp_path / "share/doc/runc/changelog.Debian.gz").parent.mkdir(parents=True)
    changelog.write_bytes(gzip.compress(b"* Fix CVE-2025-31133, CVE-2025-52565, CVE-2025-52881"))
    assert not warn_of_escapes(install_runc(tmp_path, "1.1.15+ds1"))
    assert "runc 1.1.15 (CVE" in warn_of_escapes(install_runc(tmp_path / "local", "1.1.15"))
