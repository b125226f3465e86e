"""Tests for copying a log from a runtime that rotates its own files, as Docker does."""

from __future__ import annotations

import asyncio
import random

import pytest

from swarm.worker.logs import archive
from swarm.worker.runtime.driver import LogLine, RuntimeFailed
from tests.support.agent.logs import ArchiveSite
from tests.support.sweeps import sample
from tests.support.waiting import WAIT_S

SECOND = 10**9
TORN = b"Docker ends a read at this record"


class Engine:
    """Keeps its last `kept` pieces. It applies `since` to each of them, as Docker 20.10 does."""

    def __init__(self):
        self.pieces, self.kept, self.examined = [], 10**6, 0
        self.now_ns, self.is_down, self.has_ended = 100 * SECOND, False, False
        self.changed, self.answers = asyncio.Event(), asyncio.Event()
        self.answers.set()

    def write_log_to(self, *_):
        return False

    def add(self, data, stream="stdout", at_ns=0):
        self.now_ns += SECOND // 100
        self.pieces.append(LogLine(stream, at_ns or self.now_ns, data))
        del self.pieces[: -self.kept]
        self.changed.set()
        return self.pieces[-1].timestamp_ns

    async def logs(self, _task_id, query):
        while True:
            await self.answers.wait()
            if self.is_down:
                raise RuntimeFailed("Docker doesn't answer")
            pieces = self.pieces[-query.tail :] if query.tail else self.pieces[:]
            self.examined += len(pieces)
            for piece in pieces:
                if piece.data == TORN:
                    return
                if piece.timestamp_ns >= query.since_ns:
                    yield piece
            if not query.follow or self.has_ended:
                return
            self.changed.clear()
            await self.changed.wait()


@pytest.fixture
async def site(tmp_path):
    site = ArchiveSite(tmp_path, Engine())
    site.add_task("t1")
    yield site
    await site.archive.close()


@pytest.mark.parametrize("seed", sample(range(40)))
async def test_copy_equals_the_log_whenever_it_is_interrupted(site, seed):
    rng, engine = random.Random(seed), site.runtime
    printed = {"stdout": b"", "stderr": b""}
    began_ns = {"stdout": 0, "stderr": 0}
    for step in range(60):
        for number in range(rng.choice((0, 1, 1, 3, 200))):
            stream, is_whole = rng.choice(list(printed)), rng.random() < 0.8
            data = b"%d.%d " % (step, number) + b"\n" * is_whole
            # The two streams are stamped separately, and a line's pieces share their time.
            at_ns = engine.add(data, stream, began_ns[stream] or engine.now_ns + rng.randint(1, 9))
            began_ns[stream] = 0 if is_whole else at_ns
            printed[stream] += data
        if rng.random() < 0.2:
            await site.restart()
        if rng.random() < 0.5:
            await site.read_task("t1", tail=0)
    await site.remove_task("t1")
    for stream, text in printed.items():
        assert await site.read_older(**{stream: True}) == text.splitlines()
    assert not site.missing_until_ns


async def test_overwritten_lines_are_reported(site):
    engine = site.runtime
    engine.kept = 2
    engine.add(b"1\n")
    assert await site.read_task("t1") == [b"1"]
    await site.restart()
    times = [engine.add(b"%d\n" % number) for number in (2, 3, 4)]
    assert await site.read_task("t1") == [b"1", b"3", b"4"]
    assert site.missing_until_ns == times[1]
    assert await site.read_task("t1", tail=2) == [b"3", b"4"]
    assert not site.missing_until_ns


async def test_new_line_costs_the_same_in_a_long_log(site):
    engine = site.runtime
    for _ in range(30_000):
        engine.add(b"old\n")
    await site.read_task("t1", tail=0)
    await site.restart()
    engine.examined = 0
    engine.add(b"new\n")
    assert await site.read_task("t1", tail=1) == [b"new"]
    assert engine.examined < 200


async def test_follower_gets_new_lines_until_the_task_ends(site):
    engine = site.runtime
    engine.add(b"first\n")
    following = asyncio.create_task(site.read_task("t1", follow=True))
    async with asyncio.timeout(WAIT_S):
        while not (site.folder / "t1" / "position").exists():  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        engine.has_ended, site.machines["t1"].may_run = True, False
        engine.add(b"last, without a newline")
        assert await following == [b"first", b"last, without a newline"]


async def test_kept_lines_are_sent_while_the_engine_is_down(site):
    site.runtime.add(b"kept\n")
    await site.read_task("t1")
    site.runtime.is_down = True
    with pytest.raises(ExceptionGroup) as raised:
        await site.read_task("t1")
    assert str(raised.value.exceptions[0]) == "Docker doesn't answer"
    assert site.lines == [b"kept"]


async def test_declared_size_also_limits_the_copy(site):
    site.add_task("t2", **{"max-size": "1k", "max-file": "2"})
    for number in range(20):
        site.runtime.add(b"%d " % number + b"x" * 600 + b"\n")
        lines = await site.read_task("t2")
    assert [line.split()[0] for line in lines] == [b"18", b"19"]


async def test_step_back_of_the_clock_changes_no_line(site):
    engine = site.runtime
    engine.add(b"1\n")
    await site.read_task("t1")
    engine.now_ns -= 60 * SECOND
    engine.add(b"2\n")
    assert await site.read_task("t1") == [b"1", b"2"]
    engine.add(b"3\n")
    assert await site.read_task("t1") == [b"1", b"2", b"3"]
    assert not site.missing_until_ns


@pytest.mark.parametrize("has_ended", [False, True])
async def test_copy_continues_after_a_torn_record(site, has_ended):
    for data in (b"1\n", TORN, b"2\n", b"3\n"):
        site.runtime.add(data)
    if has_ended:
        await site.remove_task("t1")
    await site.read_task("t1")
    assert await site.read_task("t1") == [b"1", b"2", b"3"]
    assert site.missing_until_ns


async def test_follower_gets_last_lines_of_a_removed_task(site):
    engine = site.runtime
    engine.add(b"first\n")
    await site.read_task("t1")
    async with site.archive.use_log("t1", follow=True) as (_, has_ended):
        engine.answers.clear()
        engine.add(b"last\n")
        removing = asyncio.create_task(site.remove_task("t1"))
        for _ in range(20):
            await asyncio.sleep(0)
        has_ended_early = has_ended()
        engine.answers.set()
        await removing
        assert (has_ended_early, has_ended()) == (False, True)


async def test_hung_engine_blocks_no_reader_and_no_removal(site, monkeypatch):
    site.runtime.add(b"kept\n")
    await site.read_task("t1")
    monkeypatch.setattr(archive, "_CATCH_UP_TIMEOUT_S", 0.01)
    site.runtime.answers.clear()
    async with asyncio.timeout(WAIT_S):
        with pytest.raises(ExceptionGroup):
            await site.read_task("t1")
        assert site.lines == [b"kept"]
        await site.remove_task("t1")


async def test_failed_last_copy_is_reported(site):
    site.runtime.add(b"kept\n")
    await site.read_task("t1")
    site.runtime.add(b"lost\n")
    site.runtime.is_down = True
    await site.remove_task("t1")
    assert await site.read_older() == [b"kept"]
    assert site.missing_until_ns


async def test_search_gets_long_lines_whole_at_segment_ends(site):
    for _ in range(14):
        at_ns = site.runtime.add(b"x" * 16384)
        for _ in range(54):
            site.runtime.add(b"x" * 16384, at_ns=at_ns)
        site.runtime.add(b"end\n", at_ns=at_ns)
    for tail in range(1, 15):
        lines = await site.read_task("t1", tail=tail, grep="end")
        assert list(map(len, lines)) == [55 * 16384 + 3] * tail
