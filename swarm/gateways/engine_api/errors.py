"""Turns our errors into the HTTP statuses and the messages that Docker's clients expect."""

from __future__ import annotations

import re

from grpc import StatusCode

from swarm.client import NotFoundError, SwarmError
from swarm.client.channel import CallError
from swarm.gateways.engine_api.protocol import ConflictError, UnsupportedError
from swarm.model.docker.json_values import ApiError, ForbiddenError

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
# Clients and scripts match on these errors, so they must look like Docker's. Each row holds a regex
# for the start of our message, Docker's HTTP status, and a template for Docker's message. An empty
# template keeps our message.
_DOCKERS_ERRORS = (
    ("This node is (already part of a swarm|not part of a swarm|not a swarm manager)", 503, ""),
    ("You are attempting to leave the swarm", 503, ""),
    ("Swarm is encrypted", 503, ""),
    ("swarm is not locked", 409, ""),
    ("swarm could not be unlocked", 401, ""),
    (
        r"(secret|config) \S+ already exists(?=\.)",
        409,
        r"rpc error: code = AlreadyExists desc = \g<0>",
    ),
    (
        r"service \S+ already exists(?=\.)",
        409,
        r"rpc error: code = AlreadyExists desc = name conflicts with an existing object: \g<0>",
    ),
    (
        "only updates to Labels are allowed",
        400,
        r"rpc error: code = InvalidArgument desc = \g<0>",
    ),
)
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
    status, message = _describe_as_ours(error)
    message = " ".join(message.split())
    for pattern, dockers_command in _DOCKERS_COMMANDS:
        message = re.sub(pattern, dockers_command, message)
    for pattern, dockers_status, dockers_message in _DOCKERS_ERRORS:
        if found := re.match(pattern, message):
            return dockers_status, found.expand(dockers_message) or message
    return status, message


def _describe_as_ours(error: SwarmError | ApiError) -> tuple[int, str]:
    if isinstance(error, ApiError):
        return _OWN_STATUSES.get(type(error), 400), str(error)
    # Docker's client adds its own prefix.
    message = error.reason
    cause = error.__cause__
    if not isinstance(cause, CallError):
        return 404 if isinstance(error, NotFoundError) else 400, message
    if cause.code not in _STATUSES:
        return 500, message
    return _STATUSES[cause.code], cause.details or message
