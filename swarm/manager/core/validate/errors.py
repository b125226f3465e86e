"""Why a request can't be done: one line for the user, and a code for the API."""

from enum import Enum

from swarm import api


class ErrorCode(Enum):
    INVALID = "invalid"
    NOT_FOUND = "not found"
    # Somebody else changed it meanwhile: read again and repeat.
    CONFLICT = "conflict"
    ALREADY_EXISTS = "already exists"
    # Right in itself, but not while things are as they are.
    FAILED_PRECONDITION = "failed precondition"


class InvalidRequest(Exception):  # noqa: N818  # the contract's name
    """The message is one line, says what is wrong and what to do."""

    def __init__(self, message: str, code: ErrorCode = ErrorCode.INVALID) -> None:
        # What a user sent is quoted in it: a line stays a line.
        self.message = "".join(
            c if c.isprintable() else c.encode("unicode_escape").decode() for c in message
        )
        super().__init__(self.message)
        self.code = code


def changed_since(noun: str, name: str, written: int, check_index: int) -> str:
    """What --check-index says. It stays true, so that it is asked once: no ErrorCode.CONFLICT."""
    return (
        f"{noun} {name} has changed since --check-index {check_index} (at index {written}). "
        "Look at the new plan with --plan."
    )


_CODES = {
    api.VERDICT_EXISTS: ErrorCode.ALREADY_EXISTS,
    api.VERDICT_NOT_FOUND: ErrorCode.NOT_FOUND,
    api.VERDICT_VERSION: ErrorCode.CONFLICT,
    api.VERDICT_NAME_TAKEN: ErrorCode.ALREADY_EXISTS,
    api.VERDICT_PORT_TAKEN: ErrorCode.FAILED_PRECONDITION,
    api.VERDICT_STALE_TERM: ErrorCode.CONFLICT,
    api.VERDICT_IN_USE: ErrorCode.FAILED_PRECONDITION,
    api.VERDICT_PRECONDITION: ErrorCode.FAILED_PRECONDITION,
}
_VERDICTS = {
    ErrorCode.NOT_FOUND: api.VERDICT_NOT_FOUND,
    ErrorCode.CONFLICT: api.VERDICT_VERSION,
    ErrorCode.ALREADY_EXISTS: api.VERDICT_EXISTS,
    ErrorCode.FAILED_PRECONDITION: api.VERDICT_PRECONDITION,
}


def rejection_error(verdict: api.Verdict) -> InvalidRequest:
    """The error for a transaction that apply refused."""
    return InvalidRequest(verdict.message, _CODES.get(verdict.code, ErrorCode.CONFLICT))


def result_of(invalid: InvalidRequest) -> api.Verdict:
    """The verdict that says the same as this error, which is not of ErrorCode.INVALID."""
    return api.Verdict(code=_VERDICTS[invalid.code], message=invalid.message, refused=True)
