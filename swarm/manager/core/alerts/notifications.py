"""Decide when a channel gets a message, and what it says (docs/design/monitoring.md).

A channel's row holds the problems that it was told about. A message is the difference between those
and the current problems. The row changes only after the message was sent, so a new leader repeats a
message only if the old leader died in between.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.alerts.problems import kind_of
from swarm.model.cluster.problems import describe_problem
from swarm.model.limits import PROBLEMS_MAX
from swarm.model.messages import copy_with
from swarm.model.units import NS_PER_HOUR, NS_PER_MINUTE, NS_PER_SECOND, ellipsis

# Problems that begin or end within this time share one message.
_BATCH_NS = 10 * NS_PER_SECOND
# After this many messages in an hour, the next ones are spaced out. Outages have a reserve, so that
# a noisy job doesn't delay them. A channel thus gets at most 20 messages an hour.
_BURST = 10
_BURST_OF_OUTAGES = 15
_SPACING_NS = 12 * NS_PER_MINUTE
_RETRY_MAX_NS = 10 * NS_PER_MINUTE
_LINES_MAX = 20
_SUMMARY_WIDTH_MAX = 120


@dataclass(frozen=True, slots=True)
class Message:
    """A message, and the channel's row as it was when the message was written."""

    channel: api.Channel
    begun: Sequence[api.Problem]
    ended: Sequence[api.Notice]
    # These problems have begun and ended since the last message.
    past: Sequence[api.Problem]

    @property
    def title(self) -> str:
        counts = {"new": len(self.begun), "resolved": len(self.ended), "past": len(self.past)}
        noun = "problem" if sum(counts.values()) == 1 else "problems"
        return f"swarm: {', '.join(f'{n} {word}' for word, n in counts.items() if n)} {noun}"

    @property
    def body(self) -> str:
        lines = [describe_problem(problem) for problem in self.begun]
        lines += [f"Resolved: {notice.summary}" for notice in self.ended]
        lines += [f"Over by now: {describe_problem(problem)}" for problem in self.past]
        if (more := len(lines) - _LINES_MAX) > 0:
            lines[_LINES_MAX:] = [f"There are {more} more. See `swarmctl explain cluster`."]
        return "\n".join(lines)

    @property
    def kind(self) -> str:
        """The word by which receivers choose a colour or an icon."""
        if any(not problem.is_warning for problem in self.begun):
            return "failure"
        return "warning" if self.begun or self.past else "success"


@dataclass(slots=True)
class _Pending:
    """What a channel hasn't been told yet."""

    since_ns: int
    # These problems are reported even if they end before a message can be sent.
    kept: dict[str, api.Problem] = field(default_factory=dict[str, api.Problem])
    failures: int = 0


class Notifications:
    """Writes the messages of one leader. With `speedup`, all waits are that many times shorter."""

    def __init__(self, speedup: int = 1) -> None:
        self._speedup = speedup
        self._pending_by_channel: dict[str, _Pending] = {}

    def write_message(
        self,
        channel: api.Channel,
        problems: Iterable[api.Problem],
        now_ns: int,
        unknown_kinds: Collection[str] = (),
    ) -> Message | None:
        """Return the message that is due, if any. Call `record_result` before the channel's next.

        Problems of the `unknown_kinds` are reported neither as new nor as resolved.
        """
        current = {p.id: p for p in problems if channel.stack in ("", p.stack)}
        episode_by_id = {notice.problem_id: notice.episode for notice in channel.notices}
        pending = self._pending_by_channel.get(channel.id) or _Pending(now_ns)
        begun = [
            problem
            for problem in current.values()
            if episode_by_id.get(problem.id) != problem.episode
            and self._has_passed(problem.notify_after_ns, problem.since_ns, now_ns)
            and problem.cause_id not in current
            and kind_of(problem.id) not in unknown_kinds
        ][: PROBLEMS_MAX - len(channel.notices)]
        ended = [
            notice
            for notice in channel.notices
            if notice.problem_id not in current and kind_of(notice.problem_id) not in unknown_kinds
        ]
        past = [problem for problem in pending.kept.values() if problem.id not in current]
        if not (begun or ended or past):
            self._pending_by_channel.pop(channel.id, None)
            return None
        self._pending_by_channel[channel.id] = pending
        # A problem that ends within one batch isn't worth a message, unless it is an event.
        is_late = pending.failures or self._has_passed(_BATCH_NS, pending.since_ns, now_ns)
        kept = (*past, *(problem for problem in begun if is_late or problem.episode))
        pending.kept = {problem.id: problem for problem in kept[-PROBLEMS_MAX:]}
        wait_ns = min(_BATCH_NS << min(pending.failures, 10), _RETRY_MAX_NS)
        if self._has_passed(wait_ns, pending.since_ns, now_ns):
            has_outage = any(not (problem.is_warning or problem.episode) for problem in begun)
            if self._allows(channel, _BURST_OF_OUTAGES if has_outage else _BURST, now_ns):
                return Message(channel, begun, ended, past)
        return None

    def record_result(self, message: Message, error: str, now_ns: int) -> api.Channel:
        """Return the row to store after an attempt to send. `error` is "" on success."""
        row = copy_with(message.channel, error=error)
        if error:
            pending = self._pending_by_channel[row.id]
            pending.since_ns, pending.failures = now_ns, pending.failures + 1
            return row
        del self._pending_by_channel[row.id]
        notice_by_id = {notice.problem_id: notice for notice in message.channel.notices}
        for notice in message.ended:
            del notice_by_id[notice.problem_id]
        for problem in message.begun:
            summary = ellipsis(describe_problem(problem).partition(". ")[0], _SUMMARY_WIDTH_MAX)
            notice = api.Notice(problem_id=problem.id, episode=problem.episode, summary=summary)
            notice_by_id[problem.id] = notice
        del row.notices[:]
        row.notices.extend(notice_by_id.values())
        row.sent_at_ns[:] = [*row.sent_at_ns, now_ns][-_BURST_OF_OUTAGES:]
        return row

    def _allows(self, channel: api.Channel, burst: int, now_ns: int) -> bool:
        """Return True if the channel's rate limit allows another message."""
        sent = channel.sent_at_ns
        if len(sent) < burst or self._has_passed(NS_PER_HOUR, sent[-burst], now_ns):
            return True
        return self._has_passed(_SPACING_NS, sent[-1], now_ns)

    def _has_passed(self, duration_ns: int, since_ns: int, now_ns: int) -> bool:
        # A time in the future means that a clock was set back. It must not silence the channel.
        return not 0 <= (now_ns - since_ns) * self._speedup < duration_ns
