"""Debian 13 with the packages of examples/postgres, for test machines that can't download them."""

from __future__ import annotations

import hashlib
import re
import subprocess
import tempfile
from pathlib import Path

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.needs import require
from tests.support.paths import EXAMPLES

# Delete this folder to get newer packages.
_CACHE = Path("/var/cache/swarm-postgres")
# This runs the Dockerfile's RUN step, which is $1. The real build then only creates /data again.
_INSTALL = r"""
debootstrap --variant=minbase trixie .
printf '#!/bin/sh\nexit 101\n' | install /dev/stdin usr/sbin/policy-rc.d
echo force-unsafe-io >etc/dpkg/dpkg.cfg.d/tests
cp /etc/hosts etc/
mount -t proc proc proc
DEBIAN_FRONTEND=noninteractive chroot . sh -c "$1"
umount proc
echo '#!/bin/sh' | tee usr/bin/apt-get >usr/sbin/useradd
rm -rf data dev/* var/cache var/lib/postgresql usr/share/doc usr/share/locale usr/share/i18n
rm -f usr/lib/*/libLLVM* usr/lib/*/libz3* usr/lib/postgresql/*/lib/llvmjit.so
"""


def provide_base_image() -> Path:
    """Return the archive of a stand-in for debian:13-slim. The first call downloads packages."""
    require("root", "debootstrap")
    dockerfile = (EXAMPLES / "postgres/image/Dockerfile").read_text().replace("\\\n", "")
    (step,) = re.findall(r"^RUN (.*)", dockerfile, re.MULTILINE)
    archive = _CACHE / f"{hashlib.sha256((_INSTALL + step).encode()).hexdigest()[:12]}.tar"
    if not archive.exists():
        _CACHE.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=_CACHE) as scratch:
            root = Path(scratch)
            root.chmod(0o755)
            command = ["unshare", "--mount", "sh", "-ec", _INSTALL, "-", step]
            subprocess.run(command, cwd=root, stdout=subprocess.DEVNULL, check=True)
            entries = [_read_entry(root, path) for path in sorted(root.rglob("*"))]
            write_archive(root / "image.tar", "debian:13-slim", entries, {})
            (root / "image.tar").rename(archive)
    return archive


def _read_entry(root: Path, path: Path) -> Entry:
    name = str(path.relative_to(root))
    if path.is_symlink():
        return Entry(name, link=str(path.readlink()))
    data = path.read_bytes() if path.is_file() else None
    return Entry(name, data, mode=path.stat().st_mode & 0o1777)
