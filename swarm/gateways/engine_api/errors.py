"""Turns our errors into the HTTP statuses and the messages that Docker's clients expect."""

from __future__ import annotations

import re

from grpc import StatusCode

from swarm.client import NotFoundError, SwarmError
from swarm.client.channel import CallError
from swarm.gateways.engine_api.protocol import ConflictError, UnsupportedError
from swarm.model.calls.rejections import ErrorKind
from swarm.model.docker.json_values import ApiError, ForbiddenError
from swarm.model.text import join_lines

_OWN_STATUSES: dict[type[ApiError], int] = {
    UnsupportedError: 501,
    ConflictError: 409,
    ForbiddenError: 403,
}
# Maps gRPC error codes to HTTP status codes.
_STATUSES = {
    StatusCode.NOT_FOUND: 404,
    StatusCode.INVALID_ARGUMENT: 400,
    StatusCode.FAILED_PRECONDITION: 400,
    StatusCode.ALREADY_EXISTS: 409,
    StatusCode.ABORTED: 409,
    StatusCode.PERMISSION_DENIED: 403,
}
# Docker has a status of its own for these errors.
_STATUS_BY_KIND: dict[str, int] = {
    ErrorKind.ON_A_WORKER: 503,
    ErrorKind.NOT_IN_A_SWARM: 503,
    ErrorKind.IN_A_SWARM: 503,
    ErrorKind.LOCKED: 503,
    ErrorKind.NOT_LOCKED: 409,
    ErrorKind.WRONG_UNLOCK_KEY: 401,
}
_EXISTS = "rpc error: code = AlreadyExists desc ="
_NOUNS = "service|node|network|secret|config|volume|swarm"
_VERBS = "create|update|inspect|ls|rm|prune|promote|demote"
# Our advice names swarmctl. Each row holds a regex for commands that Docker's client has too, and a
# template for Docker's spelling.
_DOCKERS_COMMANDS = (
    (
        r"`swarmctl (?:swarm )?((?:init|join|join-token|leave|unlock)(?: [^`]*)?)`",
        r'"docker swarm \1"',
    ),
    (
        rf"`swarmctl ((?:(?:{_NOUNS}) (?:{_VERBS})|run|login)(?: [^`]*)?)`",
        r'"docker \1"',
    ),
)


def describe_error(error: SwarmError | ApiError) -> tuple[int, str]:
    """Return the HTTP status and the one-line message that Docker would use for this error."""
    status, message = _choose_answer(error)
    message = join_lines(message)
    for pattern, dockers_command in _DOCKERS_COMMANDS:
        message = re.sub(pattern, dockers_command, message)
    return status, message


def _choose_answer(error: SwarmError | ApiError) -> tuple[int, str]:
    if isinstance(error, ApiError):
        return _OWN_STATUSES.get(type(error), 400), str(error)
    # Docker's client adds its own prefix.
    message = error.reason
    cause = error.__cause__
    if not isinstance(cause, CallError):
        return 404 if isinstance(error, NotFoundError) else 400, message
    if cause.code not in _STATUSES:
        return 500, message
    return _STATUS_BY_KIND.get(cause.kind, _STATUSES[cause.code]), _word_as_docker(cause) or message


def _word_as_docker(error: CallError) -> str:
    """Return Docker's message if clients and scripts match on it, and otherwise ours."""
    match error.kind, error.subject.partition(" ")[0]:
        case ErrorKind.NAME_TAKEN, "secret" | "config":
            return f"{_EXISTS} {error.subject} already exists"
        case ErrorKind.NAME_TAKEN, "service":
            return (
                f"{_EXISTS} name conflicts with an existing object: {error.subject} already exists"
            )
        case ErrorKind.ONLY_LABELS_CHANGE, _:
            return "rpc error: code = InvalidArgument desc = only updates to Labels are allowed"
        case _:
            return error.details
