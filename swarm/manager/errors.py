"""The error that tells a client to try again, possibly on another manager."""

from __future__ import annotations

from swarm.model.calls.rejections import Rejection


class Unavailable(Rejection):
    """The request failed or its outcome is unknown. Retry it with the same request id."""
