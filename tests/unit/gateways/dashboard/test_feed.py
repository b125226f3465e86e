"""Tabs get only the differences, also after a failover, and a slow tab gets a new copy."""

import json
from contextlib import aclosing

from swarm import api
from swarm.client import Client, InvalidTokenError, SwarmError
from swarm.client.endpoints import parse_endpoints
from swarm.gateways.dashboard.feed import BACKLOG_BYTES_MAX, Feed
from swarm.gateways.dashboard.rows import Mirror


def tasks(*, current=False, **state_by_id):
    rows = (api.Task(id=key, status=api.TaskStatus(state=s)) for key, s in state_by_id.items())
    events = [api.WatchEvent(object=api.Object(task=row)) for row in rows]
    return api.WatchResponse(events=events, current=current)


def changed_states(mirror):
    return {key: row and row[4] for key, row in mirror.pop_changes()["task"].items()}


def test_task_that_changes_twice_is_sent_once():
    mirror = Mirror()
    mirror.apply_watch(tasks(a=api.TASK_STATE_STARTING))
    mirror.apply_watch(tasks(a=api.TASK_STATE_RUNNING))
    assert changed_states(mirror) == {"a": "running"}
    assert changed_states(mirror) == {}


def test_new_listing_sends_only_changed_and_missing_rows():
    mirror = Mirror()
    mirror.apply_watch(tasks(**dict.fromkeys(("same", "changed", "gone"), api.TASK_STATE_RUNNING)))
    mirror.pop_changes()
    mirror.begin_listing()
    mirror.apply_watch(tasks(same=api.TASK_STATE_RUNNING))
    assert changed_states(mirror) == {}
    mirror.apply_watch(tasks(changed=api.TASK_STATE_FAILED, current=True))
    assert changed_states(mirror) == {"changed": "failed", "gone": None}


async def test_tab_that_falls_behind_gets_one_complete_copy():
    feed = Feed(Client(parse_endpoints(["unix:///nowhere"])))

    def publish(problem):
        feed._mirror.put_row("cluster", "problem", problem)
        feed._publish_changes()

    async def receive():
        message = json.loads(await anext(messages))
        return message["isComplete"], message["tables"]["cluster"]["problem"]

    async with aclosing(feed.subscribe()) as messages:
        assert (await receive())[0]
        for problem in ("missed", "x" * BACKLOG_BYTES_MAX, "latest"):
            publish(problem)
        assert await receive() == (True, "latest")
        publish("next")
        assert await receive() == (False, "next")


def test_nodes_are_unknown_while_most_managers_are_silent():
    feed = Feed(Client(parse_endpoints(["unix:///nowhere"])))
    states = dict.fromkeys(("m1", "m2", "m3", "worker"), api.NODE_STATE_READY)
    for key, state in (states | {"dead": api.NODE_STATE_DOWN}).items():
        event = api.WatchEvent(object={"node": {"id": key, "status": {"state": state}}})
        feed._mirror.apply_watch(api.WatchResponse(events=[event]))

    def list_states(*answering):
        managers = [
            api.ManagerHealth(node_id=key, voter=True, reachable=key in answering)
            for key in ("m1", "m2", "m3")
        ]
        feed._record_report(api.WatchManagersResponse(managers=managers))
        return [row["state"] for row in feed._mirror.tables["node"].values()]

    assert list_states("m1") == ["ready", "unknown", "unknown", "unknown", "down"]
    assert list_states("m1", "m2") == ["ready", "ready", "ready", "ready", "down"]


async def test_lost_quorum_is_named_while_one_manager_answers(monkeypatch):
    feed = Feed(Client(parse_endpoints(["unix:///m1", "unix:///m2", "unix:///m3"])))
    managers = [api.ManagerHealth(node_id=key, voter=True, reachable=key == "1") for key in "123"]
    # The first manager answers in the first round, and is dead in the second.
    answers, problems = [True, False, False, False, False], []

    async def follow_manager():
        problems.append(feed._mirror.tables["cluster"]["problem"])
        if not answers:
            return InvalidTokenError("The test is over.")
        if answers.pop(0):
            feed._record_report(api.WatchManagersResponse(managers=managers))
            return SwarmError("The managers have no leader.")
        return SwarmError("Cannot connect.")

    monkeypatch.setattr(feed, "_follow_manager", follow_manager)
    await feed._follow_managers()
    no_quorum = "The managers have no quorum, because too few of them answer."
    assert problems[1:] == [no_quorum] * 3 + ["Cannot connect."] * 2
