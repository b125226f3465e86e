"""Tests that past events count their repeats, so that a crash loop hides nothing else."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from swarm import api
from swarm.manager.api.cluster.events import EventMethods
from swarm.manager.core.controlapi.events import event_history
from swarm.manager.core.store import Store, changes
from swarm.manager.core.store.objects import deletion_of, wrap
from swarm.manager.watches import Watches


class Night:
    """A manager on which a secret is created at time 1, and tasks then crash."""

    def __init__(self) -> None:
        self.store, self.history = Store(), event_history.EventHistory()
        self.apply(api.Change(create=wrap(api.Secret(id="key"))))

    def apply(self, change: api.Change) -> None:
        index = self.store.applied_index + 1
        transaction = api.Transaction(changes=[change])
        payload = api.LogPayload(proposed_at_ns=index, transactions=[transaction])
        self.history.record_changes(self.store.apply(index, 1, payload).changes, self.store)

    def crash(self, slots: list[int]) -> None:
        for number, slot in enumerate(slots):
            task = api.Task(id=f"t{number}", service_name="web", slot=slot)
            status = api.TaskStatus(state=api.TASK_STATE_FAILED, err=f"container {number} died")
            self.apply(api.Change(create=wrap(task)))
            self.apply(api.Change(task_status=api.TaskStatusChange(task_id=task.id, status=status)))
            self.apply(deletion_of(api.TABLE_TASK, task.id))

    async def read(self, since_ns=1, *, count_repeats=True) -> tuple[bool, list[tuple[str, ...]]]:
        manager = SimpleNamespace(store=self.store, event_history=self.history, watches=Watches())
        methods = EventMethods(manager, None)
        methods.read = AsyncMock()
        request = api.EventsRequest(since_ns=since_ns, until_ns=10**6, count_repeats=count_repeats)
        answers = [answer async for answer in methods.Events(request, None)]
        events = [event for answer in answers for event in answer.events]
        return answers[0].missed, [(e.id, e.action, e.attributes.get("count")) for e in events]


@pytest.fixture
def night(monkeypatch) -> Night:
    monkeypatch.setattr(changes, "VERSIONS_KEPT_MAX", 30)
    monkeypatch.setattr(event_history, "ENTRIES_MAX", 10)
    return Night()


async def test_crash_loop_is_counted_beside_older_events(night):
    night.crash([1] * 100)
    counted = [("t99", action, "100") for action in ("create", "failed", "remove")]
    assert await night.read() == (False, [("key", "create", None), *counted])


async def test_recent_events_are_counted_from_since_on(night):
    night.crash([1] * 100)
    assert ("t99", "failed", "2") in (await night.read(since_ns=296))[1]


async def test_other_clients_get_each_event(night):
    night.crash([1] * 100)
    missed, events = await night.read(count_repeats=False)
    assert (missed, len(events), {count for *_, count in events}) == (True, 30, {None})


async def test_many_crashing_replicas_push_out_only_tasks(night):
    night.crash(list(range(1, 100)))
    missed, events = await night.read()
    assert (missed, len(events), events[0]) == (True, 11, ("key", "create", None))


async def test_restarted_manager_says_that_events_are_missing(night):
    night.history = event_history.EventHistory()
    night.crash([1] * 100)
    assert (await night.read())[0]
