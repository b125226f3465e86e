"""Tests for log streaming with readers that are slower than the agents."""

from __future__ import annotations

import asyncio
import time
from itertools import dropwhile, pairwise
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast
from unittest.mock import AsyncMock

import grpc.aio

from swarm import api
from swarm.manager import logs
from swarm.manager.api.peers.managers import ManagersApi
from swarm.manager.api.services import logs as log_methods
from swarm.manager.logs import LogBroker
from swarm.manager.manager import AgentSession, Manager
from swarm.model.services.tasks import is_terminal
from swarm.worker.logs.batches import query_of, send_lines
from swarm.worker.runtime import driver
from tests.support.waiting import WAIT_S

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    import pytest

MANAGER = api.Member(raft_id=1, address="m1")


def broker_with(session: AgentSession) -> LogBroker:
    store = SimpleNamespace(task=lambda task_id: api.Task(id=task_id, node_id=session.node_id))
    manager = SimpleNamespace(store=store, session_of=lambda _: session)
    return LogBroker(cast("Manager", manager), grpc.aio.insecure_channel)


def lines_of(log: dict[str, int], asked: api.LogSubscription) -> list[api.LogLine]:
    """Return the lines that an agent would send. `log` maps task ids to line counts."""
    return [
        api.LogLine(task_id=task_id, timestamp_ns=number, data=bytes(1000))
        for task_id in asked.task_ids
        for number in range(max(1, asked.options.since_ns), log[task_id] + 1)
    ]


async def test_slow_reader_gets_all_lines_with_bounded_buffer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(logs, "_WAITING_BYTES_MAX", 50_000)
    session = AgentSession("s1", "n1", asyncio.Queue())
    broker = broker_with(session)
    log = {"t1": 200, "t2": 100}
    most = 0

    async def agent() -> None:
        """Send logs at full speed, and continue briefly after being unsubscribed."""
        nonlocal most
        while (message := await session.outgoing.get()) is not None:
            if message.HasField("log_subscription"):
                asked = message.log_subscription
                for line in lines_of(log, asked):
                    broker.ingest_batch(
                        session, api.LogBatch(subscription_id=asked.id, lines=[line])
                    )
                broker.ingest_batch(session, api.LogBatch(subscription_id=asked.id, done=True))
                most = max(most, *(reader.waiting_bytes for reader in broker._readers.values()))

    answering = asyncio.create_task(agent())
    got: list[api.LogBatch] = []
    async with asyncio.timeout(WAIT_S):
        async for batch in broker.read_local(["t1", "t2"], api.LogOptions(tail=-1)):
            got.append(batch)
            await asyncio.sleep(0)
    answering.cancel()
    assert not any(batch.error for batch in got)
    for task_id, count in log.items():
        numbers = [x.timestamp_ns for batch in got for x in batch.lines if x.task_id == task_id]
        assert numbers == list(range(1, count + 1))
    assert 50_000 <= most < 60_000


async def test_resuming_thousands_of_tasks_yields_to_the_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(logs, "_WAITING_BYTES_MAX", 5_000)
    nodes = [AgentSession(f"s{number}", f"n{number}", asyncio.Queue()) for number in range(50)]
    on = {f"t{number}": nodes[number % 50] for number in range(5_000)}
    manager = SimpleNamespace(
        store=SimpleNamespace(task=lambda task_id: api.Task(id=task_id, node_id=task_id)),
        session_of=on.get,
    )
    broker = LogBroker(cast("Manager", manager), grpc.aio.insecure_channel)
    batches = cast("Any", broker.read_local(list(on), api.LogOptions(follow=True)))
    reading = asyncio.ensure_future(anext(batches))
    await asyncio.sleep(0)
    (reader,) = broker._readers.values()
    for _ in range(6):
        for node in nodes:
            for key, part in list(reader.asked.items()):
                if part.session is not node:
                    continue
                line = api.LogLine(task_id=next(iter(part.positions)), data=bytes(1000))
                broker.ingest_batch(node, api.LogBatch(subscription_id=key, lines=[line]))
    await reading
    turns = [len(reader.asked)]
    reading = asyncio.ensure_future(_all_of(batches))
    while len(reader.asked) < 4_000:
        await asyncio.sleep(0)
        turns.append(len(reader.asked))
    reading.cancel()
    await asyncio.gather(reading, return_exceptions=True)
    assert max(after - before for before, after in pairwise(turns)) < 1_000


async def _all_of(batches: AsyncIterator[api.LogBatch]) -> None:
    async for _ in batches:
        pass


async def test_quiet_task_loses_no_lines_while_reader_lags(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With --tail 0, a paused subscription must still deliver the lines written since its start."""
    monkeypatch.setattr(logs, "_WAITING_BYTES_MAX", 5_000)
    session = AgentSession("s1", "n1", asyncio.Queue())
    broker = broker_with(session)
    began_ns = time.time_ns()
    batches = cast("Any", broker.read_local(["busy", "quiet"], api.LogOptions(follow=True, tail=0)))
    reading = asyncio.ensure_future(anext(batches))
    async with asyncio.timeout(WAIT_S):
        first = await session.outgoing.get()
        assert first is not None
        line = api.LogLine(task_id="busy", timestamp_ns=time.time_ns(), data=bytes(1000))
        for _ in range(20):
            batch = api.LogBatch(subscription_id=first.log_subscription.id, lines=[line])
            broker.ingest_batch(session, batch)
        await reading
        again: dict[str, api.LogOptions] = {}
        while len(again) < 2:
            if session.outgoing.empty():
                await anext(batches)
            elif (message := await session.outgoing.get()) and message.HasField("log_subscription"):
                asked = message.log_subscription
                again |= dict.fromkeys(asked.task_ids, asked.options)
    assert again["quiet"].tail == -1
    assert began_ns <= again["quiet"].since_ns <= line.timestamp_ns
    await batches.aclose()


async def read_across_a_pause(
    monkeypatch: pytest.MonkeyPatch, sent: list[api.LogLine], log: list[driver.LogLine]
) -> list[bytes]:
    """Return what a reader gets if it is paused after `sent`, and then resumes from `log`."""
    monkeypatch.setattr(logs, "_WAITING_BYTES_MAX", 1)
    session = AgentSession("s1", "n1", asyncio.Queue())
    broker = broker_with(session)

    async def next_subscription() -> api.LogSubscription:
        while (message := await session.outgoing.get()) is not None:
            if message.HasField("log_subscription"):
                return message.log_subscription
        raise AssertionError("the session has ended")

    async def read_log(query: driver.LogQuery) -> AsyncIterator[driver.LogLine]:
        # Like Docker, apply the time only to find the first line.
        for line in dropwhile(lambda line: line.timestamp_ns < query.since_ns, log):
            yield line

    async def send(batch: api.LogBatch) -> None:
        batch.subscription_id = asked.id
        broker.ingest_batch(session, batch)

    async def read() -> list[bytes]:
        batches = broker.read_local(["t1"], api.LogOptions(tail=-1))
        return [line.data async for batch in batches for line in batch.lines]

    async with asyncio.timeout(WAIT_S):
        reading = asyncio.create_task(read())
        asked = await next_subscription()
        await send(api.LogBatch(subscription_id=asked.id, lines=sent))
        await send(api.LogBatch(subscription_id=asked.id, lines=[api.LogLine(task_id="t1")]))
        asked = await next_subscription()
        monkeypatch.setattr(logs, "_WAITING_BYTES_MAX", 1 << 20)
        await send_lines(read_log(query_of(asked.options)), "n1", "t1", send)
        await send(api.LogBatch(subscription_id=asked.id, done=True))
        return await reading


async def test_held_back_line_survives_a_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    log = [driver.LogLine("stdout", 5, b"held"), driver.LogLine("stderr", 6, b"err\n")]
    error = api.LogLine(
        task_id="t1", timestamp_ns=6, stream=api.LOG_STREAM_STDERR, data=b"err", held_since_ns=5
    )
    assert await read_across_a_pause(monkeypatch, [error], log) == [b"err", b"held"]


async def test_start_of_a_line_is_not_repeated_after_a_pause(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    log = [driver.LogLine("stdout", 5, b"start"), driver.LogLine("stdout", 6, b"end\n")]
    start = api.LogLine(task_id="t1", timestamp_ns=5, data=b"start", partial=True)
    assert await read_across_a_pause(monkeypatch, [start], log) == [b"start", b"end"]


async def test_lines_survive_a_clock_step_after_a_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    log = [driver.LogLine("stdout", at_ns, b"%d\n" % at_ns) for at_ns in (5, 6, 2)]
    first = api.LogLine(task_id="t1", timestamp_ns=5, stream=api.LOG_STREAM_STDOUT, data=b"5")
    assert await read_across_a_pause(monkeypatch, [first], log) == [b"5", b"6", b"2"]


async def test_node_lost_while_reader_lags_is_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(logs, "_WAITING_BYTES_MAX", 5_000)
    session = AgentSession("s1", "n1", asyncio.Queue())
    broker = broker_with(session)
    batches = cast("Any", broker.read_local(["t1"], api.LogOptions()))
    reading = asyncio.ensure_future(anext(batches))
    asked = await session.outgoing.get()
    assert asked is not None
    for line in lines_of({"t1": 20}, asked.log_subscription):
        broker.ingest_batch(
            session, api.LogBatch(subscription_id=asked.log_subscription.id, lines=[line])
        )
    broker.session_closed(session)
    async with asyncio.timeout(WAIT_S):
        got = [await reading] + [batch async for batch in batches]
    assert got[-1].error == "the connection to node n1 was lost"


async def test_lagging_manager_catches_up_before_task_lookup() -> None:
    session = AgentSession("s1", "n1", asyncio.Queue())
    tasks: dict[str, api.Task] = {}

    async def read(_: float) -> None:
        tasks["t1"] = api.Task(id="t1", node_id="n1")

    manager = SimpleNamespace(
        store=SimpleNamespace(task=tasks.get),
        session_of=lambda node_id: session if node_id == "n1" else None,
        read=read,
    )
    broker = LogBroker(cast("Manager", manager), grpc.aio.insecure_channel)
    servicer = ManagersApi(cast("Manager", manager), broker, cast("Any", None))
    batches = cast("Any", servicer.Logs(api.LogSubscription(task_ids=["t1"]), cast("Any", None)))
    reading = asyncio.ensure_future(anext(batches, None))
    async with asyncio.timeout(WAIT_S):
        asked = await session.outgoing.get()
        assert asked is not None
        assert asked.log_subscription.task_ids == ["t1"]
        reading.cancel()
        await asyncio.gather(reading, return_exceptions=True)


async def test_closing_the_reader_ends_all_remote_reads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """More managers have lines to deliver than the reader's queue can hold."""
    monkeypatch.setattr(logs, "_QUEUE_MAX", 2)
    manager = SimpleNamespace(
        core=SimpleNamespace(raft_id=0),
        store=SimpleNamespace(
            current_members=lambda: [
                api.Member(raft_id=number, address=f"m{number}") for number in (1, 2, 3)
            ]
        ),
    )
    broker = LogBroker(cast("Manager", manager), grpc.aio.insecure_channel)
    ended: list[str] = []

    async def endless(address: str, asked: list[str], _: object) -> AsyncIterator[api.LogBatch]:
        assert asked == ["t1"], "of t2 its agent may not have heard"
        try:
            while True:
                yield api.LogBatch(lines=[api.LogLine(task_id="t1", timestamp_ns=time.time_ns())])
        finally:
            ended.append(address)

    monkeypatch.setattr(broker, "_read_remote", endless)
    begun = api.Task(id="t1", status=api.TaskStatus(state=api.TASK_STATE_ACCEPTED))
    placed = api.Task(id="t2", status=api.TaskStatus(state=api.TASK_STATE_ASSIGNED))
    batches = broker.read_logs([begun, placed], api.LogOptions())
    await anext(batches)
    await asyncio.sleep(0.01)
    async with asyncio.timeout(WAIT_S):
        await batches.aclose()
    assert sorted(ended) == ["m1", "m2", "m3"]


async def test_follow_finds_new_tasks_without_lookup_per_line(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store = SimpleNamespace(store_version=7, current_members=lambda: [MANAGER])
    manager = SimpleNamespace(core=SimpleNamespace(raft_id=0), store=store)
    broker = LogBroker(cast("Manager", manager), grpc.aio.insecure_channel)
    tasks = [api.Task(id="t1", status=api.TaskStatus(state=api.TASK_STATE_ACCEPTED))]
    looked = 0
    asked: list[str] = []

    def tasks_now() -> list[api.Task]:
        nonlocal looked
        looked += 1
        return list(tasks)

    async def endless(_: str, task_ids: list[str], *__: object) -> AsyncIterator[api.LogBatch]:
        asked.extend(task_ids)
        while True:
            await asyncio.sleep(0)
            for task_id in task_ids:
                yield api.LogBatch(
                    lines=[api.LogLine(task_id=task_id, timestamp_ns=time.time_ns())]
                )

    monkeypatch.setattr(broker, "_read_remote", endless)
    batches = broker.follow_logs(tasks_now, api.LogOptions(), lambda: False)
    async with asyncio.timeout(WAIT_S):
        for _ in range(100):
            await anext(batches)
        assert looked == 1
        tasks.append(api.Task(id="t2", status=api.TaskStatus(state=api.TASK_STATE_ASSIGNED)))
        store.store_version += 1
        for _ in range(10):
            await anext(batches)
        assert asked == ["t1"], "its agent may not have heard of the new one"
        tasks[1].status.state = api.TASK_STATE_ACCEPTED
        store.store_version += 1
        while (await anext(batches)).lines[0].task_id != "t2":
            pass
        assert asked == ["t1", "t2"]
        await batches.aclose()


async def test_follow_delivers_all_lines_before_it_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    store = SimpleNamespace(store_version=7, current_members=lambda: [MANAGER])
    manager = SimpleNamespace(core=SimpleNamespace(raft_id=0), store=store)
    broker = LogBroker(cast("Manager", manager), grpc.aio.insecure_channel)
    task = api.Task(id="t1", status=api.TaskStatus(state=api.TASK_STATE_RUNNING))

    async def last_lines(*_: object) -> AsyncIterator[api.LogBatch]:
        for number in (1, 2):
            yield api.LogBatch(lines=[api.LogLine(task_id="t1", timestamp_ns=number)])
            task.status.state = api.TASK_STATE_COMPLETE

    monkeypatch.setattr(broker, "_read_remote", last_lines)
    options = api.LogOptions(follow=True, tail=-1)
    async with asyncio.timeout(WAIT_S):
        batches = broker.follow_logs(lambda: [task], options, lambda: is_terminal(task))
        assert [line.timestamp_ns async for batch in batches for line in batch.lines] == [1, 2]


async def test_follow_from_now_shows_no_old_lines_after_failover(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(logs, "_ROUND_S", 0.01)
    store = SimpleNamespace(store_version=7, current_members=lambda: [MANAGER])
    manager = SimpleNamespace(core=SimpleNamespace(raft_id=0), store=store)
    broker = LogBroker(cast("Manager", manager), grpc.aio.insecure_channel)
    asked: asyncio.Queue[api.LogOptions] = asyncio.Queue()

    async def lost(_: str, __: object, options: api.LogOptions) -> AsyncIterator[api.LogBatch]:
        asked.put_nowait(options)
        yield api.LogBatch(error="the connection to node n1 was lost")

    monkeypatch.setattr(broker, "_read_remote", lost)
    began_ns = time.time_ns()
    quiet = api.Task(id="quiet", status=api.TaskStatus(state=api.TASK_STATE_ACCEPTED))
    batches = broker.follow_logs(
        lambda: [quiet], api.LogOptions(follow=True, tail=0), lambda: False
    )
    await anext(batches)
    following = asyncio.ensure_future(anext(batches))
    async with asyncio.timeout(WAIT_S):
        assert (await asked.get()).tail == 0
        assert (await asked.get()).since_ns >= began_ns
    following.cancel()
    await asyncio.gather(following, return_exceptions=True)


async def test_silent_task_does_not_make_busy_task_resend(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(logs, "_ROUND_S", 0.01)
    store = SimpleNamespace(store_version=7, current_members=lambda: [MANAGER])
    manager = SimpleNamespace(core=SimpleNamespace(raft_id=0), store=store)
    broker = LogBroker(cast("Manager", manager), grpc.aio.insecure_channel)
    now_ns = time.time_ns()
    wrote = {"busy": now_ns, "silent": now_ns - 3600 * 10**9}
    asked: asyncio.Queue[tuple[list[str], int]] = asyncio.Queue()

    async def lost(_: str, ids: list[str], options: api.LogOptions) -> AsyncIterator[api.LogBatch]:
        asked.put_nowait((ids, options.since_ns))
        yield api.LogBatch(lines=[api.LogLine(task_id=i, timestamp_ns=wrote[i]) for i in ids])
        yield api.LogBatch(error="the connection to node n1 was lost")

    monkeypatch.setattr(broker, "_read_remote", lost)
    accepted = api.TaskStatus(state=api.TASK_STATE_ACCEPTED)
    tasks = [api.Task(id=task_id, status=accepted) for task_id in wrote]
    batches = broker.follow_logs(lambda: tasks, api.LogOptions(follow=True, tail=-1), lambda: False)
    following = asyncio.ensure_future(_all_of(batches))
    async with asyncio.timeout(WAIT_S):
        assert set((await asked.get())[0]) == set(wrote)
        again = [await asked.get(), await asked.get()]
    following.cancel()
    await asyncio.gather(following, return_exceptions=True)
    assert {ids[0]: since_ns for ids, since_ns in again} == wrote


async def test_follower_resumes_when_a_node_returns_much_later(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(logs, "_ROUND_S", 0.01)
    monkeypatch.setattr(logs, "_RETURN_CHECK_S", 0.01)
    store = SimpleNamespace(store_version=7, current_members=lambda: [MANAGER])
    manager = SimpleNamespace(core=SimpleNamespace(raft_id=0), store=store)
    broker = LogBroker(cast("Manager", manager), grpc.aio.insecure_channel)
    checks, tails = 0, list[int]()

    def is_up(_: str) -> bool:
        nonlocal checks
        checks += 1
        return checks > 3

    async def agent(_: str, __: list[str], options: api.LogOptions) -> AsyncIterator[api.LogBatch]:
        tails.append(options.tail)
        if checks > 3:
            yield api.LogBatch(node_id="n1")
            await asyncio.sleep(0.1)
            yield api.LogBatch(lines=[api.LogLine(task_id="t1", data=b"back")])

    monkeypatch.setattr(broker, "_read_remote", agent)
    tasks = [api.Task(id="t1", node_id="n1", status={"state": api.TASK_STATE_RUNNING})]
    options = api.LogOptions(follow=True, tail=10)
    batches = broker.follow_logs(
        lambda: tasks, options, lambda: False, logs.Backlog(tasks), is_up=is_up
    )
    async with asyncio.timeout(WAIT_S):
        assert (await anext(batches)).lines[0].data == b"back"
    await batches.aclose()
    assert tails == [10, 10]


async def test_held_back_line_survives_a_lost_agent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logs, "_ROUND_S", 0.01)
    monkeypatch.setattr(logs, "_RESUBSCRIBE_WINDOW_S", 600)
    store = SimpleNamespace(store_version=7, current_members=lambda: [MANAGER])
    manager = SimpleNamespace(core=SimpleNamespace(raft_id=0), store=store)
    broker = LogBroker(cast("Manager", manager), grpc.aio.insecure_channel)
    error = api.LogLine(task_id="t1", timestamp_ns=6, stream=api.LOG_STREAM_STDERR, held_since_ns=5)
    held, newer = (api.LogLine(task_id="t1", timestamp_ns=at) for at in (5, 7))

    async def agent(_: str, __: object, options: api.LogOptions) -> AsyncIterator[api.LogBatch]:
        lines = [error, held, newer] if options.since_ns else [error]
        yield api.LogBatch(lines=[line for line in lines if line.timestamp_ns >= options.since_ns])
        yield api.LogBatch(error="the connection to node n1 was lost")

    monkeypatch.setattr(broker, "_read_remote", agent)
    task = api.Task(id="t1", status=api.TaskStatus(state=api.TASK_STATE_RUNNING))
    batches = broker.follow_logs(lambda: [task], api.LogOptions(follow=True), lambda: False)
    received: list[api.LogLine] = []
    async with asyncio.timeout(WAIT_S):
        while newer not in received:
            received += (await anext(batches)).lines
    await batches.aclose()
    assert received == [error, held, newer]


async def test_node_cannot_send_logs_for_tasks_of_another() -> None:
    session = AgentSession("s1", "n1", asyncio.Queue())
    broker = broker_with(session)
    batches = cast("Any", broker.read_local(["t1"], api.LogOptions(follow=True)))
    reading = asyncio.ensure_future(anext(batches))
    asked = await session.outgoing.get()
    assert asked is not None
    lines = [api.LogLine(task_id=task_id, data=b"x") for task_id in ("t2", "t1", "t3")]
    broker.ingest_batch(
        session, api.LogBatch(subscription_id=asked.log_subscription.id, lines=lines)
    )
    assert [line.task_id for line in (await reading).lines] == ["t1"]
    await batches.aclose()


async def test_negative_held_since_from_a_node_becomes_zero() -> None:
    session = AgentSession("s1", "n1", asyncio.Queue())
    broker = broker_with(session)
    batches = cast("Any", broker.read_local(["t1"], api.LogOptions(follow=True)))
    reading = asyncio.ensure_future(anext(batches))
    asked = await session.outgoing.get()
    assert asked is not None
    lines = [api.LogLine(task_id="t1", timestamp_ns=6, held_since_ns=at) for at in (-1, 5)]
    broker.ingest_batch(
        session, api.LogBatch(subscription_id=asked.log_subscription.id, lines=lines)
    )
    assert [line.held_since_ns for line in (await reading).lines] == [0, 5]
    await batches.aclose()


async def test_following_continues_after_the_marked_backlog(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store = SimpleNamespace(store_version=7, current_members=lambda: [MANAGER], node=lambda _: None)
    manager = cast("Any", SimpleNamespace(core=SimpleNamespace(raft_id=0), store=store))
    broker = LogBroker(manager, grpc.aio.insecure_channel)
    states = {"old": api.TASK_STATE_FAILED, "new": api.TASK_STATE_RUNNING}
    tasks = [api.Task(id=i, node_id="n1", status=api.TaskStatus(state=states[i])) for i in states]

    async def agent(_: str, ids: list[str], options: api.LogOptions) -> AsyncIterator[api.LogBatch]:
        times = (1, 2) if options.follow else (1,)
        lines = [api.LogLine(task_id=i, timestamp_ns=at) for i in ids for at in times]
        yield api.LogBatch(lines=lines, done=True, node_id="n1")

    monkeypatch.setattr(logs, "_ROUND_S", 0.01)
    monkeypatch.setattr(broker, "_read_remote", agent)
    methods = log_methods.LogMethods(
        manager, cast("Any", None), broker, cast("Any", SimpleNamespace(addresses=dict))
    )
    selection = SimpleNamespace(tasks=lambda: tasks, has_ended=lambda _: True, list_services=tuple)
    store.cluster = lambda: None
    monkeypatch.setattr(methods, "read", AsyncMock())
    monkeypatch.setattr(log_methods, "select_tasks", lambda *_: selection)
    options = api.LogOptions(follow=True, tail=10)
    request = api.ServiceLogsRequest(options=options, backlog_first=True)
    answers = [
        (answer.is_unsorted, [(line.task_id, line.timestamp_ns) for line in answer.lines])
        async for answer in methods.ServiceLogs(request, cast("Any", None))
    ]
    assert answers == [(True, [("old", 1), ("new", 1)]), (False, []), (False, [("new", 2)])]
