"""How a step of a transfer reports its progress and its failure."""

from __future__ import annotations

from collections.abc import Callable

# A step calls this with a few words such as "uploading", the bytes that are done, and the bytes in
# total. The total is 0 if it is unknown.
ReportProgress = Callable[[str, int, int], None]


class StepFailed(Exception):  # noqa: N818 - like RuntimeFailed
    """A step has failed. The text is shown to the user, and has no secret."""
