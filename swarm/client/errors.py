"""The exceptions that the client raises."""

from typing import Self

from swarm.model.calls.rejections import Rejection


class SwarmError(Rejection):
    """Base class of all client errors. swarmctl prints `message` and exits with `exit_code`."""

    exit_code: int = 1

    def __init__(self, message: str, *, subject: str = "") -> None:
        super().__init__(message, subject=subject)
        # `reason` has no prefix, for callers that add words of their own.
        self.message = self.reason = message

    @classmethod
    def with_prefix(cls, reason: str) -> Self:
        """Return an error whose message begins with "Error: ", as Docker's client prints it."""
        error = cls(f"Error: {reason}")
        error.reason = reason
        return error


class NotFoundError(SwarmError):
    """The requested object doesn't exist."""


class AmbiguousError(SwarmError):
    """A name or ID prefix matches more than one object."""


class OutdatedError(SwarmError):
    """The object changed after it was read. Read it again and repeat the update."""


class OutdatedPlanError(SwarmError):
    """The object changed after the request's `check_index`. Make a new plan."""


class RefusedError(SwarmError):
    """The user has no right to do this. Nothing was changed."""


class InvalidTokenError(SwarmError):
    """The token is damaged, has expired, was revoked, or belongs to another cluster."""


class UnavailableError(SwarmError):
    """The manager stopped, or the connection to it broke during a call."""


class UnsupportedError(SwarmError):
    """swarmd doesn't know the method, probably because it has an older version."""


class InUseError(SwarmError):
    """An object can't be removed, because a service, a container or another tag still uses it."""


class WorkerNodeError(SwarmError):
    """The call needs a manager, but it reached a worker."""


class InvalidHostError(SwarmError):
    """A manager's address can't be parsed."""

    exit_code = 125


class UnusableEndpointError(SwarmError):
    """An endpoint can't be used, because there is no token or the SSH login has failed."""
