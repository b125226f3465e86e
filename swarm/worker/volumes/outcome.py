"""How a step of a transfer reports its progress and its failure."""

from __future__ import annotations

import logging
from collections.abc import Callable

from swarm.host.disk import FatalDiskError, NoSpaceError
from swarm.model.calls.rejections import Rejection
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused

log = logging.getLogger(__name__)

# A step calls this with a few words such as "uploading", the bytes that are done, and the bytes in
# total. The total is 0 if it is unknown.
ReportProgress = Callable[[str, int, int], None]


class StepFailed(Rejection):
    """A step has failed. The text is shown to the user, and has no secret."""


def describe_failure(error: Exception) -> str:
    """Return a message for the user, and log the traceback of an unexpected exception."""
    if isinstance(
        error, StepFailed | RuntimeFailed | RuntimeRefused | NoSpaceError | FatalDiskError
    ):
        return str(error)
    if isinstance(error, OSError) and error.strerror:
        return f"{error.filename}: {error.strerror}" if error.filename else error.strerror
    log.error("unexpected error in a transfer", exc_info=error)
    return f"{type(error).__name__}: {error}"
