"""The log subscriptions and attach requests of the agent's current session."""

from __future__ import annotations

from dataclasses import dataclass, field

from swarm import api
from swarm.worker.core.effects import Attach, Effect, ReadLogs, StopLogs


@dataclass(slots=True)
class _Subscription:
    session: int
    options: api.LogOptions
    # The IDs of tasks whose logs were requested but which have not started yet.
    waiting: set[str] = field(default_factory=set[str])
    reading: set[str] = field(default_factory=set[str])
    seen: set[str] = field(default_factory=set[str])
    errors: list[str] = field(default_factory=list[str])

    @property
    def done(self) -> bool:
        return not (self.waiting or self.reading)


class Subscriptions:
    def __init__(self) -> None:
        self._by_id: dict[str, _Subscription] = {}
        # Maps a task ID to the IDs of the subscriptions that wait for the task to start.
        self._waiting_for: dict[str, set[str]] = {}

    def add(self, session: int, wanted: api.LogSubscription) -> list[str]:
        """Create or extend a log subscription, and return the IDs of the newly added tasks."""
        known = self._by_id.get(wanted.id)
        if known is None:
            known = self._by_id[wanted.id] = _Subscription(session, wanted.options)
        new = [task_id for task_id in wanted.task_ids if task_id not in known.seen]
        known.seen.update(new)
        known.waiting.update(new)
        for task_id in new:
            self._waiting_for.setdefault(task_id, set()).add(wanted.id)
        return new

    def waits_for(self, task_id: str) -> bool:
        return task_id in self._waiting_for

    def start_reading(self, task_id: str) -> list[Effect]:
        """Return a ReadLogs effect for each subscription that was waiting for this task."""
        effects: list[Effect] = []
        for subscription_id in sorted(self._waiting_for.pop(task_id, ())):
            subscription = self._by_id[subscription_id]
            subscription.waiting.discard(task_id)
            subscription.reading.add(task_id)
            effects.append(
                ReadLogs(subscription.session, subscription_id, task_id, subscription.options)
            )
        return effects

    def skip_task(self, task_id: str, *, following: bool) -> None:
        """Stop waiting for the logs of a task that has no output.

        Subscriptions that use `--follow` keep waiting unless `following` is True.
        """
        waiting = self._waiting_for.get(task_id, set())
        for subscription_id in list(waiting):
            subscription = self._by_id[subscription_id]
            if following or not subscription.options.follow:
                waiting.discard(subscription_id)
                subscription.waiting.discard(task_id)
        if not waiting:
            self._waiting_for.pop(task_id, None)

    def finish_reading(self, subscription_id: str, task_id: str, error: str) -> None:
        subscription = self._by_id.get(subscription_id)
        if subscription is None:
            return
        subscription.reading.discard(task_id)
        if error:
            subscription.errors.append(error)

    def pop_done(self) -> list[tuple[str, str]]:
        """Remove the finished subscriptions and return the ID and error text of each."""
        done = [(key, s) for key, s in self._by_id.items() if s.done]
        for key, _ in done:
            del self._by_id[key]
        return [(key, "; ".join(subscription.errors)) for key, subscription in done]

    def remove(self, subscription_id: str) -> list[Effect]:
        subscription = self._by_id.pop(subscription_id, None)
        if subscription is None:
            return []
        for task_id in subscription.waiting:
            waiting = self._waiting_for.get(task_id, set())
            waiting.discard(subscription_id)
            if not waiting:
                self._waiting_for.pop(task_id, None)
        return [StopLogs(subscription_id)]

    def clear(self) -> list[Effect]:
        """Cancel all log subscriptions at the end of a session."""
        return [effect for key in list(self._by_id) for effect in self.remove(key)]


class Attachments:
    """Attach requests that are waiting for their tasks to start.

    If the session ends first, the manager sends the requests again.
    """

    def __init__(self) -> None:
        self._waiting: dict[str, tuple[int, api.AttachRequest]] = {}

    def add(self, session: int, request: api.AttachRequest) -> None:
        """Queue an attach request, which may arrive before its task is assigned."""
        self._waiting[request.id] = (session, request)

    def started(self, task_id: str) -> list[Effect]:
        """Return an Attach effect for each request that was waiting for this task."""
        ready = [key for key, (_, request) in self._waiting.items() if request.task_id == task_id]
        return [Attach(*self._waiting.pop(key)) for key in ready]

    def remove(self, attach_id: str) -> None:
        self._waiting.pop(attach_id, None)

    def clear(self) -> None:
        self._waiting.clear()
