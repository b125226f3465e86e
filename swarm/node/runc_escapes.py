"""Finds out whether the installed runc has known container escapes.

The advisories GHSA-9493-h29p-rfm2, GHSA-qw9x-cqr3-wc7r and GHSA-cgrx-mc8f-2prm were fixed together.
crun's maintainers couldn't reproduce them (https://github.com/containers/crun/issues/1906).
"""

import gzip
import math
import re
import subprocess
from pathlib import Path

_CVES = ("CVE-2025-31133", "CVE-2025-52565", "CVE-2025-52881")
_VERSION = re.compile(r"runc version ((\d+)\.(\d+)\.(\d+)(?:[-~]rc\.?(\d+))?\S*)")
# Each range begins with an affected version, and ends with the fix. The fourth number is an rc's.
_AFFECTED = (((0,), (1, 2, 8)), ((1, 3), (1, 3, 3)), ((1, 4), (1, 4, 0, 3)))


def warn_of_escapes(program: Path) -> str:
    """Return a warning about this runc, or "" if it has the fixes or an unknown version."""
    found = _VERSION.match(_read_output(program, "--version"))
    if found is None:
        return ""
    version = tuple(int(part) if part else math.inf for part in found.groups()[1:])
    if not any(first <= version < fixed for first, fixed in _AFFECTED):
        return ""
    # Distributions fix old versions, and name the advisories in their package's changelog.
    changelog = _read_changelog(program.resolve())
    if not (unfixed := [cve for cve in _CVES if cve not in changelog]):
        return ""
    return (
        f"A hostile image or container may escape from runc {found[1]} ({', '.join(unfixed)}). "
        "No package changelog on this machine names a fix. Unless your distribution says that it "
        "is fixed, install runc 1.2.8, 1.3.3 or a later release from "
        "https://github.com/opencontainers/runc/releases as /usr/local/bin/runc."
    )


def _read_changelog(program: Path) -> str:
    # The path is relative, so that the package doesn't vouch for another runc in /usr/local.
    path = program.parent.parent / "share/doc/runc/changelog.Debian.gz"
    try:
        return gzip.decompress(path.read_bytes()).decode(errors="replace")
    except (OSError, EOFError):
        return _read_output("rpm", "--query", "--changelog", "--file", program)


def _read_output(*command: str | Path) -> str:
    try:
        return subprocess.run(command, capture_output=True, errors="replace", check=False).stdout
    except OSError:
        return ""
