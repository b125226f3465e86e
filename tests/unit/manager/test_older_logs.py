"""Tests for the lines of tasks that have left the store, and for what is said about gaps."""

from __future__ import annotations

import time
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import grpc.aio
import pytest

from swarm import api
from swarm.manager import older_logs
from swarm.manager.api.services import logs
from swarm.manager.core.errors import InvalidRequest
from swarm.model.cluster.features import FEATURE_LEVEL
from swarm.model.containers.log_positions import LogPositions

WEB = api.Service(id="s1", name="web")
RUNNING = api.TaskStatus(state=api.TASK_STATE_RUNNING)
KNOWN = api.Task(id="known", service_id="s1", node_id="n1", status=RUNNING)


def older_batch(*texts, task_id="gone", service_id="s1", missing_until_ns=0):
    lines = [api.LogLine(data=text, task_id="forged", node_id="forged") for text in texts]
    batch = api.LogBatch(lines=lines, missing_until_ns=missing_until_ns)
    return api.OlderLogBatch(service_id=service_id, task_id=task_id, slot=2, batch=batch)


@pytest.fixture
def site(monkeypatch):
    """Node n1 runs the service's only task, and n2 has reported that it keeps logs of it."""
    nodes = {key: api.Node(id=key, status={"state": api.NODE_STATE_READY}) for key in ("n1", "n2")}
    cluster = api.Cluster(feature_level=FEATURE_LEVEL)
    site = SimpleNamespace(nodes=nodes, cluster=cluster, answers={"n1": [], "n2": []}, asked={})
    store = SimpleNamespace(
        cluster=lambda: cluster,
        find=lambda *_: [nodes["n2"]],
        node=nodes.get,
        nodes=nodes.values,
        node_name=str.upper,
        service={"s1": WEB}.get,
        task={"known": KNOWN}.get,
    )

    def open_stub(node_id):
        def read_older(request):
            site.asked[node_id] = request
            answers = [api.OlderLogBatch(), *site.answers[node_id], grpc.aio.EOF]
            return SimpleNamespace(read=AsyncMock(side_effect=answers))

        return SimpleNamespace(ReadOlder=read_older)

    async def read_logs(_tasks, _options):
        lines = [api.LogLine(task_id="known", data=b"new")]
        yield api.LogBatch(lines=lines, done=True, node_id="n1")

    agents = SimpleNamespace(
        addresses=lambda ids: {key: key for key in ids if key in site.answers},
        borrow_channel=lambda _, node_id: nullcontext(node_id),
    )
    selection = SimpleNamespace(tasks=lambda: [KNOWN], list_services=lambda: ["s1"])
    broker = SimpleNamespace(read_logs=read_logs)
    methods = logs.LogMethods(SimpleNamespace(store=store), None, broker, agents)
    monkeypatch.setattr(methods, "read", AsyncMock())
    monkeypatch.setattr(logs, "select_tasks", lambda *_: selection)
    monkeypatch.setattr(older_logs, "LogNodeStub", open_stub)

    async def read(tail=-1, without_older=False, **options):
        options = api.LogOptions(tail=tail, **options)
        request = api.ServiceLogsRequest(
            options=options, backlog_first=True, without_older=without_older
        )
        *answers, site.last = [answer async for answer in methods.ServiceLogs(request, None)]
        assert site.last.is_complete
        assert not site.last.warnings
        site.lines = [line for answer in answers for line in answer.lines]
        return [(line.data, answer.is_unsorted) for answer in answers for line in answer.lines]

    site.read, site.selection = read, selection
    site.open_older = partial(methods._open_older, selection)
    return site


async def test_older_lines_name_their_task_and_get_sorted(site):
    assert await site.read() == [(b"new", False)]
    site.answers["n2"] = [older_batch(b"old")]
    assert await site.read() == [(b"old", True), (b"new", True)]
    assert site.lines[0] == api.LogLine(
        data=b"old", task_id="gone", node_id="n2", service_id="s1", service_name="web", slot=2
    )
    assert {key: [*one.known_task_ids] for key, one in site.asked.items()} == {
        "n1": ["known"],
        "n2": [],
    }
    assert await site.read(without_older=True) == [(b"new", False)]


async def test_nodes_are_asked_only_for_what_a_tail_lacks(site):
    await site.read(tail=1)
    assert not site.asked
    await site.read(tail=2)
    assert site.asked["n2"].found_by_service == {"s1": 1}


async def test_down_node_is_named_unless_it_died_before_the_period(site):
    site.nodes["n2"].status.CopyFrom(api.NodeStatus(state=api.NODE_STATE_DOWN, changed_at_ns=50))
    site.answers.clear()  # n1 can't be called either, but has reported no logs.
    await site.read(since_ns=49)
    assert site.last.notices == ["Older lines may be missing, because node N2 can't be reached."]
    await site.read(since_ns=51)
    assert not site.last.notices


async def test_newest_gap_is_reported_once(site):
    site.answers["n1"] = [older_batch(missing_until_ns=10**18)]
    site.answers["n2"] = [older_batch(missing_until_ns=5)]
    await site.read()
    [notice] = site.last.notices
    assert notice.startswith("Some lines before 2001-09-09T01:46:41Z are missing.")


@pytest.mark.parametrize(
    "batch",
    [
        older_batch(b"x", task_id="known"),
        older_batch(b"x", task_id="\x1b[2J"),
        older_batch(b"x", service_id="another"),
        older_batch(*[b"x"] * 5000),
    ],
)
async def test_node_cannot_speak_for_others(site, batch):
    site.answers["n2"] = [batch]
    assert await site.read() == [(b"new", False)]
    assert "node N2" in site.last.notices[0]


async def test_search_is_refused_if_it_could_give_a_wrong_result(site):
    with pytest.raises(InvalidRequest, match="line break"):
        await site.read(grep="a\nb")
    site.cluster.feature_level = 5
    with pytest.raises(InvalidRequest, match="once all nodes are upgraded"):
        await site.read(grep="a")
    assert await site.read() == [(b"new", False)]
    assert not site.asked


async def test_known_tasks_are_read_before_they_leave_the_store(site):
    site.selection.tasks = lambda: [KNOWN, api.Task(id="ended", service_id="s1", node_id="n1")]
    site.answers["n2"] = [older_batch(b"old")]
    assert await site.read() == [(b"new", True), (b"old", True)]


async def test_follower_gets_the_tasks_that_came_and_went_in_a_pause(site, monkeypatch):
    batches = [older_batch(b"seen", b"new", task_id=key) for key in ("gone", "followed")]
    for batch in batches:
        batch.batch.lines[1].timestamp_ns = 1
    site.answers["n1"] = [*batches, older_batch(b"gets a subscription", task_id="known")]
    positions, now_ns = LogPositions(), 10**18
    positions.ingest_lines([api.LogLine(task_id="gone")])
    monkeypatch.setattr(time, "time_ns", lambda: now_ns)
    missed = older_logs.MissedTasks(site.open_older, now_ns)

    async def read():
        found = missed.read(api.LogOptions(follow=True), {"followed"}, positions)
        return [(line.task_id, line.data) async for batch in found for line in batch.lines]

    now_ns += 10**9
    assert (await read(), site.asked) == ([], {})
    now_ns += 600 * 10**9
    assert await read() == [("gone", b"new")]
    assert site.asked["n1"].options.since_ns == 10**18 - 9 * 10**9
    now_ns += 600 * 10**9
    assert await read() == []
