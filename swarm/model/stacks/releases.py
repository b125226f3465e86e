"""Name a stack's releases for people."""

from swarm import api
from swarm.model.units import ellipsis

# Git abbreviates to the same length.
_COMMIT_DIGITS = 7
# Git's own advice is to keep a subject within this width.
_SUBJECT_WIDTH_MAX = 50


def name_release(release: api.Release) -> str:
    """Return a text such as `release 12 (3f2a81c "Add notes to tickets")`."""
    commit = name_commit(release.commit)
    return f"release {release.number} ({commit})" if commit else f"release {release.number}"


def name_commit(commit: api.GitCommit) -> str:
    """Return a text such as `3f2a81c-dirty "Add notes to tickets"`, or "" without a commit."""
    text = commit.id[:_COMMIT_DIGITS] + ("-dirty" if commit.is_dirty else "")
    return f'{text} "{ellipsis(commit.subject, _SUBJECT_WIDTH_MAX)}"' if commit.subject else text
