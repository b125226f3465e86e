"""Planted bugs in the notifications."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.attention.outbox import Message, Outbox
from swarm.simulation.patching import Real, mutant


@mutant(Outbox.record_result)
def notice_marked_unsent(
    real: Real, self: Outbox, message: Message, _error: str, now_ns: int
) -> api.Channel:
    """Plant a bug in which a problem counts as reported, whether or not the message arrives."""
    return real(self, message, "", now_ns)


@mutant(Outbox.record_result)
def sent_notice_unmarked(
    real: Real, self: Outbox, message: Message, error: str, now_ns: int
) -> api.Channel:
    """Plant a bug in which the leader doesn't store that it has reported a problem."""
    real(self, message, error, now_ns)
    return message.channel
