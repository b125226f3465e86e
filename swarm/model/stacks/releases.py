"""Name a stack's releases for people."""

from collections.abc import Iterator, Sequence

from swarm import api
from swarm.model.text import capitalize, ellipsis

# Git abbreviates to the same length.
_COMMIT_DIGITS = 7
# Git's own advice is to keep a subject within this width.
_SUBJECT_WIDTH_MAX = 50


def name_release(release: api.Release) -> str:
    """Return a text such as `release 12 (3f2a81c "Add notes to tickets")`."""
    commit = name_commit(release.commit)
    return f"release {release.number} ({commit})" if commit else f"release {release.number}"


def describe_serving(
    newest: api.Release, state: int, serving: Sequence[api.Release], *, offers_rollback: bool
) -> Iterator[str]:
    """Yield sentences that say which releases serve. `state` is the newest one's ReleaseState.

    With `offers_rollback`, they name that command, unless earlier releases serve everything.
    """
    earlier = [one for one in serving if one.number != newest.number]
    is_newest_serving = len(earlier) < len(serving)
    names = " and ".join(map(name_release, earlier or serving))
    if earlier:
        verb = "serve" if len(earlier) > 1 else "serves"
        yield f"{capitalize(names)} still {verb}{' in part' if is_newest_serving else ''}."
    elif serving and state != api.RELEASE_STATE_SUCCEEDED:
        kind = "failed" if state == api.RELEASE_STATE_FAILED else "unfinished"
        yield f"The {kind} release stays deployed."
    elif serving:
        yield f"{capitalize(names)} is serving."
    elif offers_rollback:
        yield "No release is serving now."
    if offers_rollback and (is_newest_serving or not earlier):
        yield f"To go back, run `swarmctl stack rollback {newest.stack}`."


def name_commit(commit: api.GitCommit) -> str:
    """Return a text such as `3f2a81c-dirty "Add notes to tickets"`, or "" without a commit."""
    text = commit.id[:_COMMIT_DIGITS] + ("-dirty" if commit.is_dirty else "")
    return f'{text} "{ellipsis(commit.subject, _SUBJECT_WIDTH_MAX)}"' if commit.subject else text
