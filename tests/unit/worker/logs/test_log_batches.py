"""Tests for batching a task's log lines."""

from __future__ import annotations

import asyncio

import pytest

from swarm import api
from swarm.worker import output_buffer
from swarm.worker.logs import batches as logs
from swarm.worker.output_buffer import BATCH_LINES
from swarm.worker.runtime.driver import LogLine, RuntimeFailed
from swarm.worker.runtime.monitor.log import LINE_BYTES_MAX
from tests.support.agent.runtimes import make_run
from tests.support.fakes.runtime import FakeRuntime


@pytest.fixture
async def runtime():
    runtime = FakeRuntime()
    await runtime.prepare(make_run("t1", "web.1.t1", "any"))
    await runtime.start("t1")
    return runtime


async def send_logs(runtime, options, send):
    await logs.send_lines(runtime.logs("t1", logs.query_of(options)), "n1", "t1", send)


async def read(runtime, **options):
    batches = []

    async def send(batch):
        batches.append(batch)

    await send_logs(runtime, api.LogOptions(tail=-1, **options), send)
    return batches


async def test_many_lines_go_in_few_batches(runtime):
    runtime.tasks["t1"].output += [LogLine("stdout", n, b"%d\n" % n) for n in range(1200)]
    batches = await read(runtime)
    lines = [line for batch in batches for line in batch.lines]
    assert [line.data for line in lines] == [b"%d" % n for n in range(1200)]
    assert (lines[0].task_id, lines[0].node_id) == ("t1", "n1")
    assert len(batches) <= 1200 / BATCH_LINES + 3


async def test_only_the_requested_stream_is_sent(runtime):
    runtime.tasks["t1"].output += [LogLine("stdout", 1, b"a\n"), LogLine("stderr", 2, b"b")]
    [batch] = await read(runtime, stderr=True)
    assert [(line.data, line.stream) for line in batch.lines] == [(b"b", api.LOG_STREAM_STDERR)]
    assert [line.partial for line in batch.lines] == [True]


async def test_line_is_joined_across_interleaved_streams(runtime):
    runtime.tasks["t1"].output += [
        LogLine("stdout", 1, b"a\xc3"),
        LogLine("stderr", 2, b"other\n"),
        LogLine("stdout", 3, b"\xbcb\n"),
        LogLine("stdout", 4, b"no "),
        LogLine("stdout", 5, b"end"),
    ]
    lines = [line for batch in await read(runtime) for line in batch.lines]
    assert [(line.data.decode(), line.timestamp_ns, line.partial) for line in lines] == [
        ("other", 2, False), ("aüb", 3, False), ("no end", 5, True),
    ]  # fmt: skip


async def test_overtaking_line_says_when_the_held_line_began(runtime, monkeypatch):
    monkeypatch.setattr(output_buffer, "BATCH_LINES", 1)
    monkeypatch.setattr(logs, "UNFINISHED_S", 600)
    runtime.tasks["t1"].output += [
        LogLine("stdout", 1, b"a"),
        LogLine("stdout", 2, b"b"),
        LogLine("stderr", 3, b"other\n"),
        LogLine("stdout", 4, b"c\n"),
    ]
    lines = [line for batch in await read(runtime) for line in batch.lines]
    assert [(line.data, line.held_since_ns) for line in lines] == [(b"other", 1), (b"abc", 0)]


async def test_line_without_end_is_sent_in_parts_between_letters(runtime):
    text = "aü€😀".encode() * 300_000
    pieces = [text[start : start + 16384] for start in range(0, len(text), 16384)]
    runtime.tasks["t1"].output += [LogLine("stdout", n, piece) for n, piece in enumerate(pieces)]
    lines = [line for batch in await read(runtime) for line in batch.lines]
    assert "".join(line.data.decode() for line in lines).encode() == text
    assert max(len(line.data) for line in lines) <= LINE_BYTES_MAX


@pytest.mark.usefixtures("virtual_time")
async def test_unfinished_line_is_shown_while_its_task_runs(runtime, monkeypatch):
    monkeypatch.setattr(logs, "UNFINISHED_S", 0.01)
    shown = asyncio.Queue()

    async def waits(*_, **__):
        yield LogLine("stdout", 1, b"a\xc3")
        await shown.get()
        yield LogLine("stdout", 2, b"\xbc\n")

    async def send(batch):
        sent.extend(line.data for line in batch.lines)
        shown.put_nowait(None)

    runtime.logs = waits
    sent = []
    async with asyncio.timeout(5):
        await send_logs(runtime, api.LogOptions(follow=True), send)
    assert sent == [b"a", "ü".encode()]


async def test_empty_log_sends_no_batches(runtime):
    assert await read(runtime) == []


@pytest.mark.parametrize(("size", "most"), [(1, 2 * BATCH_LINES), (2**20, 2)])
@pytest.mark.usefixtures("virtual_time")
async def test_reading_pauses_while_the_receiver_is_blocked(runtime, size, most):
    produced = 0

    async def endless(*_, **__):
        nonlocal produced
        while True:
            produced += 1
            yield LogLine("stdout", produced, b"x" * size + b"\n")

    runtime.logs = endless

    async def stuck(_):
        await asyncio.Event().wait()

    reading = asyncio.create_task(send_logs(runtime, api.LogOptions(), stuck))
    before = -1
    while produced != before:
        before = produced
        await asyncio.sleep(0.05)
    assert produced <= most
    reading.cancel()
    with pytest.raises(asyncio.CancelledError):
        await reading


async def test_a_failure_is_raised(runtime):
    async def broken(*_, **__):
        yield LogLine("stdout", 1, b"x\n")
        raise RuntimeFailed("the log is gone")

    runtime.logs = broken
    with pytest.raises(ExceptionGroup) as raised:
        await read(runtime)
    assert str(raised.value.exceptions[0]) == "the log is gone"
