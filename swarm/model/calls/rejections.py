"""The kinds of errors that callers tell apart, and the messages that several packages need.

A message is for people. Programs read the status code, and two trailers that follow the idea of
google.rpc.ErrorInfo.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import Any

_KIND_TRAILER, _SUBJECT_TRAILER = "swarm-error-kind", "swarm-error-subject-bin"
# A subject may quote user input, and gRPC drops a status whose trailers are too large.
_KIND_LENGTH_MAX, _SUBJECT_BYTES_MAX = 64, 512


class ErrorKind(StrEnum):
    """These values are sent between versions, so they never change."""

    OTHER = "other"
    NO_SUCH_OBJECT = "no-such-object"
    AMBIGUOUS = "ambiguous"
    NAME_TAKEN = "name-taken"
    IN_USE = "in-use"
    ONLY_LABELS_CHANGE = "only-labels-change"
    NOT_IN_REGISTRY = "not-in-registry"
    DISK_FULL = "disk-full"
    RECEIVE_FAILED = "receive-failed"
    TOO_MANY_JOINS = "too-many-joins"
    # The state of the node that answers
    ON_A_WORKER = "on-a-worker"
    NOT_IN_A_SWARM = "not-in-a-swarm"
    IN_A_SWARM = "in-a-swarm"
    LOCKED = "locked"
    NOT_LOCKED = "not-locked"
    WRONG_UNLOCK_KEY = "wrong-unlock-key"
    # The state of the node that calls
    NO_LONGER_A_MANAGER = "no-longer-a-manager"
    NODE_REMOVED = "node-removed"
    NODE_DISPLACED = "node-displaced"


class Rejection(Exception):  # noqa: N818 - the glossary's term
    """An error with fields for programs. `subject` names an object, such as "service web"."""

    def __init__(self, message: str, *, kind: str = ErrorKind.OTHER, subject: str = "") -> None:
        super().__init__(message)
        self.kind = kind
        self.subject = subject


def rejection_of(error: BaseException) -> Rejection:
    """Return the fields of any exception. A failed gRPC call has those that its peer has sent."""
    if isinstance(error, Rejection):
        return error
    if not hasattr(error, "trailing_metadata"):
        return Rejection(str(error))
    call: Any = error
    message, trailers = call.details() or "", dict[str, Any](tuple(call.trailing_metadata() or ()))
    if _KIND_TRAILER not in trailers:
        return Rejection(message)
    subject = trailers.get(_SUBJECT_TRAILER, b"")[:_SUBJECT_BYTES_MAX].decode(errors="replace")
    return Rejection(message, kind=trailers[_KIND_TRAILER][:_KIND_LENGTH_MAX], subject=subject)


def trailers_of(error: BaseException) -> tuple[tuple[str, str | bytes], ...]:
    """Return the gRPC trailers that carry an exception's fields."""
    fields = rejection_of(error)
    subject = fields.subject.encode(errors="replace")[:_SUBJECT_BYTES_MAX]
    return (_KIND_TRAILER, str(fields.kind)), (_SUBJECT_TRAILER, subject)


# Docker's tools look for the first words of these messages.
IMAGE_CONFLICT = "conflict: unable to"
NOT_A_MANAGER = "This node is not a swarm manager"
ON_A_WORKER = (
    f"{NOT_A_MANAGER}. Worker nodes can't be used to view or modify cluster state. "
    "Please run this command on a manager node or promote the current node to a manager."
)
NOT_IN_A_SWARM = (
    f"{NOT_A_MANAGER}. Use `swarmctl init` or `swarmctl join` to connect this node to swarm and "
    "try again."
)


def volume_in_use_message(name: str, users: Iterable[str]) -> str:
    return f"remove {name}: volume is in use - [{', '.join(users)}]"


NODE_REMOVED = (
    "This node was removed from the swarm. Run `swarmctl leave --force` on it, then join it again "
    "with a token."
)
# A manager says this to a node that calls it as a manager. The node's clients then try another one.
NO_LONGER_A_MANAGER = "This node is no longer a manager. Use another manager."
NODE_DISPLACED = "Another machine has resumed this node."
FOREIGN_MACHINE = (
    "This node last ran on other hardware, so swarmd doesn't start it. If this machine is a clone, "
    "run `swarmctl leave --force` on it, and add it as a new node. If it replaces the old machine "
    "or has a new network card, run `swarmctl swarm resume` on it."
)
NODE_TOO_OLD = (
    "This node's swarmd is older than the cluster, and could damage its data. Install the version "
    "that the managers run."
)
