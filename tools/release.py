"""Check the tree, and build a release in dist/. `make release` runs this, and nothing is published.

The same commit always gives the same files. See docs/contributing/make-a-release.md.
"""

import hashlib
import os
import re
import runpy
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
DIST = ROOT / "dist"


def main() -> int:
    version = runpy.run_path(str(ROOT / "swarm" / "version.py"))["VERSION"].partition("+")[0]
    try:
        if problems := find_problems(version):
            print(f"Can't release {version}.", *problems, sep="\n", file=sys.stderr)
            return 1
        build(version)
    except (OSError, subprocess.CalledProcessError) as error:
        print(f"Can't release {version}: {error}", file=sys.stderr)
        return 1
    print(f"Release {version} is in {DIST}:\n{(DIST / 'SHA256SUMS').read_text()}", end="")
    return 0


def find_problems(version: str) -> list[str]:
    problems: list[str] = []
    if git("status", "--porcelain", "--untracked-files=normal"):
        problems.append("The tree has changes. Commit or remove what `git status` shows.")
    if re.findall(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[:1] != [version]:
        problems.append(f"CHANGELOG.md must begin with the section `## {version}`.")
    if not git("ls-files", f"tests/upgrades/{version}"):
        problems.append(
            f"tests/upgrades/{version} is missing. Run `make upgrade-data`, and commit."
        )
    if git("tag", "--list", f"v{version}") != git("tag", "--points-at=HEAD", "-l", f"v{version}"):
        problems.append(f"Another commit has the tag v{version}. Edit swarm/version.py.")
    return problems


def build(version: str) -> None:
    """Replace dist/ with a wheel and a source archive of the commit, and their checksums."""
    shutil.rmtree(DIST, ignore_errors=True)
    # An export has none of the files that git ignores.
    with tempfile.TemporaryDirectory() as source:
        subprocess.run(["tar", "-x", "-C", source], input=git("archive", "HEAD"), check=True)
        Path(source, "swarm", "version.py").write_text(f'VERSION = "{version}"\n')
        committed_at = git("log", "-1", "--format=%ct").decode().strip()
        subprocess.run(
            [sys.executable, "-B", "-m", "hatchling", "build", "--directory", DIST],
            cwd=source,
            env={**os.environ, "SOURCE_DATE_EPOCH": committed_at},
            stdout=subprocess.DEVNULL,
            check=True,
        )
    files = sorted(DIST.iterdir())
    lines = [f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files]
    (DIST / "SHA256SUMS").write_text("".join(lines))


def git(*words: str) -> bytes:
    return subprocess.check_output(["git", *words], cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main())
