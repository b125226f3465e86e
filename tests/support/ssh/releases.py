"""Build the releases between which tests upgrade: real ones, and this checkout as two more."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from packaging.requirements import Requirement

from tests.support.paths import ROOT

# NEXT has a higher feature level, like a release with a new feature.
OLD, NEXT = "1.0.0", "1.1.0"
# The commit from which `make release` has built each release.
COMMIT_BY_RELEASE = {
    "0.4.0": "3fa3ce21552b8565720dd410b052cb46c98d514d",
    "0.5.0": "6f5a3e143eb7f61ba53a9e586c6f1cb7e603af2b",
}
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


def read_released(version: str, path: str) -> str:
    """Return a file of a real release."""
    show = ["git", "show", f"{COMMIT_BY_RELEASE[version]}:{path}"]
    return subprocess.check_output(show, cwd=ROOT, text=True)


def download_packages(folder: Path, version: str, python: str) -> None:
    """Download the wheels that a real release has locked for this version of Python."""
    lines = re.findall(r"(?m)^\w[^\\\n]*", read_released(version, "requirements.txt"))
    # pip would evaluate the markers for the Python that runs it.
    target = {"python_version": python, "python_full_version": f"{python}.0"}
    pins = [
        f"{one.name}{one.specifier}"
        for one in map(Requirement, lines)
        if not one.marker or one.marker.evaluate(target)
    ]
    download = ["pip", "download", "-q", "--no-deps", "--only-binary=:all:", "-d", folder]
    subprocess.run([sys.executable, "-m", *download, "--python-version", python, *pins], check=True)


def build_wheel(folder: Path, version: str = NEXT, *, is_broken: bool = False) -> Path:
    """Build a release, or else this checkout with its uncommitted changes. Return the wheel."""
    with tempfile.TemporaryDirectory() as source:
        if commit := COMMIT_BY_RELEASE.get(version):
            archive = subprocess.check_output(["git", "archive", commit, *_SOURCES], cwd=ROOT)
            subprocess.run(["tar", "-x"], input=archive, cwd=source, check=True)
        else:
            copy = ["rsync", "-a", "--exclude=__pycache__", "--exclude=node_modules"]
            subprocess.run([*copy, *_SOURCES, source], cwd=ROOT, check=True)
        if is_broken:
            with Path(source, "swarm/node/main.py").open("a") as main:
                main.write(_BROKEN_MAIN)
        if version.startswith(NEXT):
            with Path(source, "swarm/model/cluster/features.py").open("a") as features:
                features.write("FEATURE_LEVEL += 1\n")
        Path(source, "swarm/version.py").write_text(f'VERSION = "{version}"\n')
        build = [sys.executable, "-B", "-m", "hatchling", "build", "--target=wheel"]
        subprocess.run(build, cwd=source, stdout=subprocess.DEVNULL, check=True)
        shutil.copytree(Path(source, "dist"), folder, dirs_exist_ok=True)
    return folder / f"swarm_cluster-{version}-py3-none-any.whl"
