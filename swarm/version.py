"""The version of this package, with its commit, such as "0.5.0+g1a2b3c4d".

tools/wheel/hook.py replaces this file with a constant. An editable installation runs it for each
command, so it reads Git's files and doesn't start git.
"""

from pathlib import Path

_RELEASE = "0.6.0"
_ARCHIVED_COMMIT = "$Format:%H$"  # `git archive` fills this in


def _read_commit(git: Path) -> str:
    """Return the commit that is checked out, or "". See gitrepository-layout(5)."""
    shared = git
    if git.is_file():
        shared = git = git.parent / git.read_text().removeprefix("gitdir:").strip()
    if (git / "commondir").exists():
        shared = git / (git / "commondir").read_text().strip()
    head = (git / "HEAD").read_text().split()[-1]
    if not head.startswith("refs/"):
        return head
    if (shared / head).exists():
        return (shared / head).read_text().strip()
    packed = (shared / "packed-refs").read_text().splitlines()
    return next((line.split()[0] for line in packed if line.endswith(f" {head}")), "")


try:
    _commit = _read_commit(Path(__file__).parent.parent / ".git")
except (OSError, UnicodeError, IndexError):
    _commit = ""
if not _ARCHIVED_COMMIT.startswith("$"):
    _commit = _ARCHIVED_COMMIT

# Only the files of `make release` have a version without "+".
VERSION = f"{_RELEASE}+g{_commit[:8]}" if _commit else f"{_RELEASE}+unknown"
