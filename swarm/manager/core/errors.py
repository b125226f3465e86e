"""Errors for rejected requests, with a message for the user and a code for the API."""

from collections.abc import Callable
from enum import Enum
from typing import TypeVar

from swarm import api
from swarm.model.calls.rejections import ErrorKind, Rejection
from swarm.model.limits import ERROR_LENGTH_MAX

_GAP = " ... "
_Value = TypeVar("_Value")
_Result = TypeVar("_Result")


class ErrorCode(Enum):
    INVALID = "invalid"
    NOT_FOUND = "not found"
    # The object was changed concurrently. The client should read it again and retry.
    CONFLICT = "conflict"
    ALREADY_EXISTS = "already exists"
    FAILED_PRECONDITION = "failed precondition"
    REFUSED = "refused"
    UNAUTHENTICATED = "unauthenticated"


class InvalidRequest(Rejection):
    """A request was rejected. The one-line message says what is wrong and what to do.

    `summary` is the message without its remedy.
    """

    def __init__(
        self,
        message: str,
        code: ErrorCode = ErrorCode.INVALID,
        *,
        kind: str = ErrorKind.OTHER,
        subject: str = "",
        summary: str = "",
    ) -> None:
        self.message = _escape(message)
        self.summary = _escape(summary) or self.message
        super().__init__(self.message, kind=kind, subject=_escape(subject))
        self.code = code


class FailedPrecondition(InvalidRequest):
    """A request is valid, but not allowed in the cluster's current state."""

    def __init__(self, message: str, *, kind: str = ErrorKind.OTHER) -> None:
        super().__init__(message, ErrorCode.FAILED_PRECONDITION, kind=kind)


class Refused(InvalidRequest):
    """The user has no right to do this. The message names the user, the object and the setting."""

    def __init__(self, summary: str, remedy: str, *, subject: str = "") -> None:
        super().__init__(
            f"{summary}. {remedy}", ErrorCode.REFUSED, subject=subject, summary=summary
        )


def _escape(text: str) -> str:
    """Keep a text that may quote user input short and on one line."""
    escaped = (
        c if c.isprintable() else c.encode("unicode_escape").decode() for c in _shorten(text)
    )
    return _shorten("".join(escaped))


def _shorten(message: str) -> str:
    """Cut the middle out of a long message, because its end says what to do."""
    if len(message) <= ERROR_LENGTH_MAX:
        return message
    kept = (ERROR_LENGTH_MAX - len(_GAP)) // 2
    return message[:kept] + _GAP + message[-kept:]


def apply_rule(rule: Callable[[_Value], _Result], value: _Value) -> _Result:
    """Call a check or a parser, and raise its ValueError as an InvalidRequest."""
    try:
        return rule(value)
    except ValueError as error:
        raise InvalidRequest(str(error)) from None


def not_found(noun: str, reference: str) -> InvalidRequest:
    what = f"{noun} {reference}"
    return InvalidRequest(
        f"{what} not found", ErrorCode.NOT_FOUND, kind=ErrorKind.NO_SUCH_OBJECT, subject=what
    )


def out_of_sequence(what: str) -> InvalidRequest:
    """Return the error for an update that is based on an outdated version of an object."""
    message = f"update out of sequence: somebody else has changed {what}. Run the command again."
    return InvalidRequest(message, ErrorCode.CONFLICT)


class ChangedSincePlan(InvalidRequest):
    """An object was modified since the given `--check-index`.

    The code isn't ErrorCode.CONFLICT, because clients would then retry in vain.
    """

    def __init__(self, noun: str, name: str, written: int, check_index: int) -> None:
        super().__init__(
            f"{noun} {name} has changed since --check-index {check_index} (at index {written}). "
            "Look at the new plan with --plan.",
            subject=f"{noun} {name}",
        )


_CODES = {
    api.RESULT_EXISTS: ErrorCode.ALREADY_EXISTS,
    api.RESULT_NOT_FOUND: ErrorCode.NOT_FOUND,
    api.RESULT_VERSION: ErrorCode.CONFLICT,
    api.RESULT_NAME_TAKEN: ErrorCode.ALREADY_EXISTS,
    api.RESULT_PORT_TAKEN: ErrorCode.FAILED_PRECONDITION,
    api.RESULT_ADDRESS_TAKEN: ErrorCode.FAILED_PRECONDITION,
    api.RESULT_STALE_TERM: ErrorCode.CONFLICT,
    api.RESULT_IN_USE: ErrorCode.FAILED_PRECONDITION,
    api.RESULT_PRECONDITION: ErrorCode.FAILED_PRECONDITION,
    api.RESULT_REFUSED: ErrorCode.REFUSED,
}
_RESULTS = {
    ErrorCode.NOT_FOUND: api.RESULT_NOT_FOUND,
    ErrorCode.CONFLICT: api.RESULT_VERSION,
    ErrorCode.ALREADY_EXISTS: api.RESULT_EXISTS,
    ErrorCode.FAILED_PRECONDITION: api.RESULT_PRECONDITION,
    ErrorCode.REFUSED: api.RESULT_REFUSED,
}


def rejection_error(result: api.Result) -> InvalidRequest:
    """Convert the result of a rejected transaction to an exception."""
    code = _CODES.get(result.code, ErrorCode.CONFLICT)
    kind = ErrorKind.IN_USE if result.code == api.RESULT_IN_USE else result.error_kind
    return InvalidRequest(
        result.message,
        code,
        kind=kind or ErrorKind.OTHER,
        subject=result.subject,
        summary=result.summary,
    )


def result_of(invalid: InvalidRequest) -> api.Result:
    """Convert an exception to a transaction result.

    The exception's code must not be INVALID or UNAUTHENTICATED.
    """
    return api.Result(
        code=_RESULTS[invalid.code],
        message=invalid.message,
        rejected=True,
        error_kind=invalid.kind,
        subject=invalid.subject,
        summary=invalid.summary if invalid.code is ErrorCode.REFUSED else "",
    )
