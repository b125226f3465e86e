"""Decide when a channel gets a message, and what it says (docs/design/monitoring.md).

A channel's row holds the problems that it was told about. A message is the difference between those
and the current problems. The row changes only after the message was sent, so a new leader repeats a
message only if the old leader died in between.

An incident, such as a dead node or a bad release, has several problems. It gets one message when it
begins. It gets a second one when its services work again, or when all of its problems are over.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.alerts.problems import DNS, FAILED_OVER, SITE, TASKS, kind_of
from swarm.model.cluster.problems import describe_problem
from swarm.model.limits import PROBLEMS_MAX
from swarm.model.messages import copy_with
from swarm.model.text import ellipsis
from swarm.model.time.durations import NS_PER_HOUR, NS_PER_MINUTE, NS_PER_SECOND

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
# These kinds mean that a service doesn't work, so a channel always hears of their end.
_OUTAGES = (SITE, TASKS)
# These kinds cost visitors or writes, so they are sent even if their incident is known.
_ALWAYS_NEWS = (SITE, FAILED_OVER, DNS)


@dataclass(frozen=True, slots=True)
class Message:
    """A message, and the channel's row as it was when the message was written.

    A message without a body isn't sent. It only changes the row.
    """

    channel: api.Channel
    begun: Sequence[api.Problem]
    ended: Sequence[api.Notice]
    # These problems have begun and ended since the last message.
    past: Sequence[api.Problem]
    # The channel's notices after this message.
    notices: Sequence[api.Notice] = ()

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
        # No message will follow, so the reader must know that the node is still down.
        incidents = {one.incident_id for one in (*self.begun, *self.ended)}
        incidents -= {problem.id for problem in self.begun}
        lasting = (one for one in self.notices if one.is_closed and one.problem_id in incidents)
        lines += [f"Still open: {notice.summary}" for notice in lasting]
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
        # Maps a channel's and a problem's id to the last time that another problem stood for it.
        self._covered_at_ns: dict[str, dict[str, int]] = {}

    def write_message(
        self, channel: api.Channel, problems: Iterable[api.Problem], now_ns: int
    ) -> Message | None:
        """Return the message that is due, if any. Call `record_result` before the next one."""
        current = {p.id: p for p in problems if channel.stack in ("", p.stack) and not p.is_muted}
        notices = _mark_ended(channel.notices, current)
        closing = _find_closing(notices)
        begun = self._list_begun(channel.id, current, notices, closing, now_ns)
        begun = begun[: PROBLEMS_MAX - len(notices)]
        ended, notices = _update_notices(notices, begun, closing)
        pending = self._pending_by_channel.get(channel.id) or _Pending(now_ns)
        past = [problem for problem in pending.kept.values() if problem.id not in current]
        if not (begun or ended or past) and notices == list(channel.notices):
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
                return Message(channel, begun, ended, past, notices)
        return None

    def record_result(self, message: Message, error: str, now_ns: int) -> api.Channel:
        """Return the row to store after an attempt to send. `error` is "" on success."""
        row = copy_with(message.channel, error=error)
        if error:
            pending = self._pending_by_channel[row.id]
            pending.since_ns, pending.failures = now_ns, pending.failures + 1
            return row
        del self._pending_by_channel[row.id]
        del row.notices[:]
        row.notices.extend(message.notices)
        if message.body:
            row.sent_at_ns[:] = [*row.sent_at_ns, now_ns][-_BURST_OF_OUTAGES:]
        return row

    def _list_begun(
        self,
        channel_id: str,
        current: Mapping[str, api.Problem],
        notices: Sequence[api.Notice],
        closing: Collection[str],
        now_ns: int,
    ) -> list[api.Problem]:
        """Return the new problems that are due, and the other new ones of their incidents."""
        lasting = [notice for notice in notices if not notice.is_over]
        episode_by_id = {notice.problem_id: notice.episode for notice in lasting}
        new = [p for p in current.values() if episode_by_id.get(p.id) != p.episode]
        covered = _find_covered(new, current, lasting)
        before = self._covered_at_ns.get(channel_id, {})
        covered_at_ns = {p.id: now_ns if p.id in covered else before.get(p.id, 0) for p in new}
        self._covered_at_ns[channel_id] = covered_at_ns

        def is_due(problem: api.Problem) -> bool:
            # A problem that outlasts its cause gets its whole time to end.
            since_ns = max(problem.since_ns, covered_at_ns.get(problem.id, 0))
            return self._has_passed(problem.notify_after_ns, since_ns, now_ns)

        new = [problem for problem in new if problem.id not in covered]
        # A dead node's site waits for the node's own problem, by when the other effects are known.
        due = {_incident_of(p) for p in new if is_due(p) and is_due(current.get(p.incident_id, p))}
        due |= {p.incident_id for p in new if _is_failover(p) and p.incident_id in closing}
        return [problem for problem in new if _incident_of(problem) in due]

    def _allows(self, channel: api.Channel, burst: int, now_ns: int) -> bool:
        """Return True if the channel's rate limit allows another message."""
        sent = channel.sent_at_ns
        if len(sent) < burst or self._has_passed(NS_PER_HOUR, sent[-burst], now_ns):
            return True
        return self._has_passed(_SPACING_NS, sent[-1], now_ns)

    def _has_passed(self, duration_ns: int, since_ns: int, now_ns: int) -> bool:
        # A time in the future means that a clock was set back. It must not silence the channel.
        return not 0 <= (now_ns - since_ns) * self._speedup < duration_ns


def _incident_of(problem: api.Problem) -> str:
    return problem.incident_id or problem.id


def _is_failover(problem: api.Problem) -> bool:
    return kind_of(problem.id) == FAILED_OVER


def _is_outage(notice: api.Notice) -> bool:
    return kind_of(notice.problem_id) in _OUTAGES


def _mark_ended(notices: Iterable[api.Notice], current_ids: Collection[str]) -> list[api.Notice]:
    """Return copies in which the ended problems are over. Leave out those that need no message."""
    return [
        copy_with(
            notice,
            incident_id=notice.incident_id or notice.problem_id,
            is_over=notice.is_over or notice.problem_id not in current_ids,
        )
        for notice in notices
        if notice.problem_id in current_ids or not notice.is_closed
    ]


def _find_closing(notices: Sequence[api.Notice]) -> set[str]:
    """Return the incidents whose problems are all over, or whose services all work again."""
    over = [notice for notice in notices if notice.is_over]
    lasting = [notice for notice in notices if not (notice.is_over or notice.is_closed)]
    finished = {one.incident_id for one in over} - {one.incident_id for one in lasting}
    recovered = {one.incident_id for one in over if _is_outage(one)}
    return finished | (recovered - {one.incident_id for one in lasting if _is_outage(one)})


def _find_covered(
    new: Sequence[api.Problem], current_ids: Collection[str], lasting: Sequence[api.Notice]
) -> set[str]:
    """Return the ids of the problems whose cause is listed, or whose incident is known."""
    told = {notice.problem_id for notice in lasting}
    known = {one.incident_id for one in lasting if kind_of(one.problem_id) != FAILED_OVER}
    serious = known & {notice.incident_id for notice in lasting if not notice.is_warning}
    return {problem.id for problem in new if problem.cause_id in current_ids} | {
        problem.id
        for problem in new
        if problem.incident_id in (known if problem.is_warning else serious)
        and problem.id not in told
        and kind_of(problem.id) not in _ALWAYS_NEWS
    }


def _update_notices(
    notices: Sequence[api.Notice], begun: Sequence[api.Problem], closing: set[str]
) -> tuple[list[api.Notice], list[api.Notice]]:
    """Return the notices that a message reports as resolved, and those that remain after it."""
    # A failover ends the wait for a dead node. The rest of that incident is the reader's own work.
    failed_over = {problem.incident_id for problem in begun if _is_failover(problem)}
    closing = closing | (failed_over & {notice.incident_id for notice in notices})
    notice_by_id = {notice.problem_id: notice for notice in notices}
    for problem in begun:
        notice_by_id[problem.id] = api.Notice(
            problem_id=problem.id,
            episode=problem.episode,
            summary=ellipsis(describe_problem(problem, is_brief=True), _SUMMARY_WIDTH_MAX),
            incident_id=_incident_of(problem),
            is_warning=problem.is_warning,
            is_closed=_is_failover(problem),  # Lost writes are never resolved.
        )
    ended: list[api.Notice] = []
    remaining: list[api.Notice] = []
    for notice in notice_by_id.values():
        if notice.incident_id not in closing:
            remaining.append(notice)
        elif notice.is_over:
            ended.append(notice)
        else:
            remaining.append(copy_with(notice, is_closed=not _is_outage(notice)))
    return ended, remaining
