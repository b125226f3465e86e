"""Build the files of the previous release, and of a next one from this checkout."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.paths import ROOT
from tests.support.upgrades.old_release import unpack_old_release

OLD, NEXT = "0.2.0", "0.3.0"
# This needs the files of `build_old_release` in /root.
INSTALL_OLD = f"cd /root; tar -xf *.tar.gz; swarm_cluster-{OLD}/deploy/install.sh --wheel *.whl"
CRASH = "This swarmd is broken on purpose."
_SOURCES = ("swarm", "deploy", "tools", "pyproject.toml", "README.md", "requirements.txt")
# This swarmd passes every check before the switch, because it fails only as a daemon.
_BROKEN_MAIN = f"""
def main(working_main=main):
    import sys
    if "--config" in sys.argv:
        sys.exit("{CRASH}")
    return working_main()
"""


def build_old_release(folder: Path) -> None:
    """Write the wheel, the source archive and SHA256SUMS into the folder."""
    with tempfile.TemporaryDirectory() as source:
        _build(unpack_old_release(Path(source)), OLD, folder)
    subprocess.run(["sh", "-c", "sha256sum swarm* >SHA256SUMS"], cwd=folder, check=True)


def build_wheel(folder: Path, version: str = NEXT, *, is_broken: bool = False) -> Path:
    """Build this checkout with its uncommitted changes, and return the wheel."""
    with tempfile.TemporaryDirectory() as source:
        copy = ["rsync", "-a", "--exclude=__pycache__", "--exclude=node_modules"]
        subprocess.run([*copy, *_SOURCES, source], cwd=ROOT, check=True)
        if is_broken:
            with Path(source, "swarm/node/main.py").open("a") as main:
                main.write(_BROKEN_MAIN)
        _build(Path(source), version, folder, "--target=wheel")
    return folder / f"swarm_cluster-{version}-py3-none-any.whl"


def _build(source: Path, version: str, folder: Path, *options: str) -> None:
    (source / "swarm/version.py").write_text(f'VERSION = "{version}"\n')
    build = [sys.executable, "-B", "-m", "hatchling", "build", *options]
    subprocess.run(build, cwd=source, stdout=subprocess.DEVNULL, check=True)
    shutil.copytree(source / "dist", folder, dirs_exist_ok=True)
