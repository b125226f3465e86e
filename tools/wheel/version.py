"""Find the version of a build. pyproject.toml and deploy/environment.py run this file.

hatch-vcs and setuptools-scm don't fit, because they fail without the git program.
"""

import runpy
import subprocess
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def describe_source() -> str:
    """Return a version such as "0.5.0+g1a2b3c4d". It ends in ".dirty" if the code has changes.

    If git is missing or fails, return the version of swarm/version.py, which sees no changes.
    """
    version = runpy.run_path(str(ROOT / "swarm" / "version.py"))["VERSION"]
    lines = read_git_status()
    # A release's source keeps its version, even if the user has committed it to a repository.
    if "+" not in version or not lines or lines[0].endswith("(initial)"):
        return version
    release, commit = version.partition("+")[0], lines[0].removeprefix("# branch.oid ")
    is_dirty = any(not line.startswith("#") for line in lines)
    return f"{release}+g{commit[:8]}{'.dirty' if is_dirty else ''}"


def read_git_status() -> list[str]:
    """Return git's headers, the first of which names the commit, and a line for each change."""
    # With --git-dir, git accepts another user's checkout, and ignores repositories above this one.
    # Without optional locks, root leaves no file of its own in that checkout.
    git = ("git", "--git-dir=.git", "--work-tree=.", "--no-optional-locks")
    status = ("status", "--porcelain=v2", "--branch", "--untracked-files=normal", "--")
    try:
        command = [*git, *status, *list_installed_paths()]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        return []
    return done.stdout.decode(errors="replace").splitlines()


def list_installed_paths() -> list[str]:
    """Return the paths that go into the wheel."""
    hatch = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]
    return ["swarm", "pyproject.toml", *hatch["build"]["targets"]["wheel"]["extra-metadata"]]
