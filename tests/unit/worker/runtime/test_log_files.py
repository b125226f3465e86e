"""Tests for task log files, including tail, since, follow, rotation and partial records."""

from __future__ import annotations

import asyncio
import os
import random
from pathlib import Path

import pytest

from swarm.worker.runtime.driver import LogLine, LogQuery
from swarm.worker.runtime.log_files import reader, segments
from swarm.worker.runtime.log_files.reader import LogReader
from swarm.worker.runtime.log_files.segments import parse_record
from swarm.worker.runtime.monitor.log import LINE_BYTES_MAX, LONG_LINE_BYTES, LineSplitter, Log
from tests.support.sweeps import sample


def read_log(path: Path, query: LogQuery, ended):
    return reader.read_log(LogReader(path, query), ended)


async def read(path: Path, tail: int | None = None, since_ns: int = 0, until_ns: int = 0):
    lines = read_log(
        path,
        LogQuery(
            follow=False,
            tail=tail,
            since_ns=since_ns,
            until_ns=until_ns,
            streams=("stdout", "stderr"),
        ),
        ended=lambda: True,
    )
    return [line async for line in lines]


def write_numbers(log: Log, numbers: range) -> None:
    lines = LineSplitter(b"o")
    for number in numbers:
        log.append(lines.feed(b"line %d\n" % number, number))


def names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def numbers(lines: list[LogLine]) -> list[int]:
    return [int(line.data.split()[1]) for line in lines]


def test_lines_are_cut_at_newlines_and_the_rest_is_kept():
    lines = LineSplitter(b"e")
    assert lines.feed(b"a\nb", 1) == b"1 e F a\n"
    # Lines that arrive together get distinct timestamps.
    assert lines.feed(b"c\n\n", 2) == b"2 e F bc\n3 e F \n"
    assert lines.feed(b"end", 4) == b""
    assert lines.flush(5) == b"5 e P end\n"
    assert lines.flush(6) == b""


@pytest.mark.parametrize("read_bytes", [999, 65536])
@pytest.mark.parametrize(("letters", "records"), [(20_000, 1), (1_500_000, 3)])
def test_long_line_is_cut_at_limit_between_characters(read_bytes: int, letters: int, records: int):
    lines = LineSplitter(b"o")
    written = b""
    data = b"a" + "ü".encode() * letters + b"\n"
    for start in range(0, len(data), read_bytes):
        written += lines.feed(data[start : start + read_bytes], 1)
    parsed = [line for record in written.splitlines() if (line := parse_record(record))]
    assert "".join(line.data.decode() for line in parsed).encode() == data
    assert len(parsed) == records
    assert max(len(line.data) for line in parsed) <= LINE_BYTES_MAX + 1


def test_long_line_fits_into_a_small_log():
    lines = LineSplitter(b"o", log_bytes_max=20_000)
    records = lines.feed(b"x" * 50_000 + b"\n", 1).splitlines()
    assert [len(record) for record in records] == [20_006, 20_006, 10_006]


def test_unfinished_long_line_is_written_after_a_second():
    lines = LineSplitter(b"o")
    text = b"x" * LONG_LINE_BYTES
    lines.feed(text + "ü".encode()[:1], 1)
    assert lines.timeout_s() == 1
    assert lines.flush_overdue(10**9) == b""
    assert lines.flush_overdue(10**9 + 1) == b"1000000001 o P %b\n" % text
    assert lines.timeout_s() is None
    assert lines.feed("ü".encode()[1:] + b"\n", 2 * 10**9) == "2000000000 o F ü\n".encode()


@pytest.mark.parametrize("record", [b"", b"1 o F", b"x o F a", b"1 z F a", b"1 o Q a", b"12"])
def test_torn_record_is_skipped(record: bytes):
    assert parse_record(record) is None


async def test_since_until_and_a_torn_end(tmp_path: Path):
    log = Log(str(tmp_path / "log"), 10_000, 3)
    write_numbers(log, range(10))
    log.append(b"99 o F torn")
    log.close()
    assert numbers(await read(tmp_path / "log")) == list(range(10))
    assert numbers(await read(tmp_path / "log", since_ns=4, until_ns=6)) == [4, 5, 6]


async def test_rotation_keeps_the_newest_files_in_order(tmp_path: Path):
    log = Log(str(tmp_path / "log"), 200, 3)
    write_numbers(log, range(100))
    log.close()
    assert len(names(tmp_path / "log")) == 3
    kept = numbers(await read(tmp_path / "log"))
    assert kept == list(range(kept[0], 100))
    assert len(kept) > 20


async def test_single_log_file_restarts_on_rotation(tmp_path: Path):
    log = Log(str(tmp_path / "log"), 200, 1)
    write_numbers(log, range(100))
    log.close()
    assert len(names(tmp_path / "log")) == 1
    assert numbers(await read(tmp_path / "log"))[-1] == 99


@pytest.mark.parametrize("bytes_max", [100, 300, 1_000_000])
@pytest.mark.parametrize("tail", [0, 1, 3, 7, 20])
async def test_tail_across_files(tmp_path: Path, bytes_max: int, tail: int):
    log = Log(str(tmp_path / "log"), bytes_max, 20)
    write_numbers(log, range(20))
    log.close()
    assert numbers(await read(tmp_path / "log", tail)) == list(range(20))[20 - tail :]


async def test_tail_over_many_blocks_and_unfinished_line(tmp_path: Path):
    log = Log(str(tmp_path / "log"), 100_000_000, 2)
    lines = LineSplitter(b"o")
    log.append(lines.feed(b"".join(b"line %d %b\n" % (n, b"x" * 900) for n in range(2000)), 5))
    lines.feed(b"line 2000", 6)
    log.append(lines.flush(7))
    log.close()
    assert numbers(await read(tmp_path / "log", 1500)) == list(range(501, 2001))
    assert [line.data for line in await read(tmp_path / "log", 1)] == [b"line 2000"]


@pytest.mark.usefixtures("virtual_time")
async def test_follow_passes_through_rotation_and_ends(tmp_path: Path):
    log = Log(str(tmp_path / "log"), 120, 50)
    ended = False
    seen: list[int] = []
    write_numbers(log, range(5))
    follower = read_log(
        tmp_path / "log",
        LogQuery(follow=True, tail=2, since_ns=0, until_ns=0, streams=("stdout",)),
        ended=lambda: ended,
    )
    async with asyncio.timeout(10):
        async for line in follower:
            seen += numbers([line])
            if seen[-1] == 4:
                write_numbers(log, range(5, 60))
            if seen[-1] == 59:
                ended = True
    log.close()
    assert seen == list(range(3, 60))


@pytest.mark.parametrize("bytes_max", [200, 1_000_000])
async def test_read_without_follow_ends_while_log_grows(tmp_path: Path, bytes_max: int) -> None:
    log = Log(str(tmp_path / "log"), bytes_max, 3)
    write_numbers(log, range(5))
    seen: list[int] = []
    lines = read_log(
        tmp_path / "log",
        LogQuery(follow=False, tail=None, since_ns=0, until_ns=0, streams=("stdout",)),
        ended=lambda: False,
    )
    async for line in lines:
        seen += numbers([line])
        assert len(seen) < 100
        write_numbers(log, range(5 * len(seen), 5 * len(seen) + 5))
    log.close()
    assert seen == list(range(5))


async def test_no_log_yet(tmp_path: Path):
    assert await read(tmp_path / "log") == []
    assert await read(tmp_path / "log", 5) == []


def read_all(folder: Path, query: LogQuery) -> tuple[list[LogLine], int]:
    log, lines = LogReader(folder, query), []
    while not log.is_done:
        lines += log.read() or ()
    log.close()
    return lines, log.missing_until_ns


@pytest.mark.parametrize("seed", sample(range(100)))
def test_query_selects_the_same_lines_as_a_plain_filter(tmp_path, monkeypatch, seed):
    rng = random.Random(seed)
    monkeypatch.setattr(segments, "BLOCK_BYTES", rng.choice((50, 700, 100_000)))
    log, lines = Log(str(tmp_path), rng.choice((300, 9000, 10**6)), None), []
    words = ["error", "Error", "STRASSE", "straße", "1", " o F ", " o P ", "x" * 200, ""]
    for at_ns in range(10**9, rng.choice((3, 30, 400)) * 10**9, 10**9):
        stream, text = rng.choice(("stdout", "stderr")), "".join(rng.choices(words, k=3)).encode()
        letter, cut = stream[3].encode(), rng.choice((0, 0, rng.randint(0, len(text))))
        if cut:
            log.append(b"%d %b P %b\n" % (at_ns, letter, text[:cut]))
        log.append(b"%d %b F %b\n" % (at_ns, letter, text[cut:]))
        lines.append(LogLine(stream, at_ns, text + b"\n"))
    log.close()
    for _ in range(10):
        since_ns, until_ns = (rng.choice((0, rng.choice(lines).timestamp_ns)) for _ in range(2))
        query = LogQuery(
            tail=rng.choice((None, 0, 1, 5, 1000)),
            since_ns=since_ns,
            until_ns=until_ns,
            streams=rng.choice((("stdout",), ("stdout", "stderr"))),
            grep=rng.choice(("error", "rE", "ße", "1", "o F", "0 o", "nowhere")),
            ignore_case=rng.random() < 0.5,
        )
        fold = str if not query.ignore_case else str.lower if query.grep.isascii() else str.casefold
        expected = [
            line
            for line in lines
            if fold(query.grep) in fold(line.data.decode())
            and since_ns <= line.timestamp_ns <= (until_ns or line.timestamp_ns)
            and line.stream in query.streams
        ]
        if query.tail is not None:
            expected = expected[max(0, len(expected) - query.tail) :]
        assert read_all(tmp_path, query) == (expected, 0), query


@pytest.mark.parametrize(
    "query",
    [LogQuery(tail=10), LogQuery(since_ns=99_990 * 10**9), LogQuery(tail=10, grep="line")],
)
def test_tail_and_since_read_little_of_a_long_log(tmp_path, monkeypatch, query):
    log = Log(str(tmp_path), 50_000, None)
    for first in range(0, 100_000, 1000):
        log.append(
            b"".join(b"%d o F line %d\n" % (n * 10**9, n) for n in range(first, first + 1000))
        )
    log.close()
    opened, open_path = set(), Path.open
    monkeypatch.setattr(Path, "open", lambda path, *how: opened.add(path) or open_path(path, *how))
    assert numbers(read_all(tmp_path, query)[0]) == list(range(99_990, 100_000))
    assert len(opened) == 1


def test_deleted_segments_are_reported_if_the_query_needs_them(tmp_path):
    log = Log(str(tmp_path), 1, 3)
    for second in range(1, 6):
        log.append(b"%d o F line\n" % (second * 10**9))
    log.close()
    for needs in (LogQuery(), LogQuery(tail=4), LogQuery(since_ns=10**9), LogQuery(grep="no")):
        assert read_all(tmp_path, needs)[1] == 3 * 10**9
    for does_not in (LogQuery(tail=3), LogQuery(tail=0), LogQuery(since_ns=3 * 10**9)):
        assert read_all(tmp_path, does_not)[1] == 0


def test_log_shrinks_by_itself_on_a_full_disk(tmp_path, monkeypatch):
    log = Log(str(tmp_path), 1, None)
    write_numbers(log, range(30))
    assert len(names(tmp_path)) == 30
    monkeypatch.setattr(
        os, "statvfs", lambda _: os.statvfs_result((1, 4096, 1000, 99, 99) + (0,) * 5)
    )
    write_numbers(log, range(30, 60))
    log.close()
    assert numbers(read_all(tmp_path, LogQuery())[0]) == list(range(52, 60))


@pytest.mark.parametrize("junk", [b"\0" * 4096, b"9 o F torn"], ids=["zeros", "torn"])
async def test_torn_end_does_not_count_for_a_tail(tmp_path, junk):
    (tmp_path / "0").write_bytes(b"1 o F line 1\n2 o F line 2\n" + junk)
    assert numbers(await read(tmp_path, 1)) == [2]


@pytest.mark.parametrize("bytes_max", [100, 10**6])
async def test_tail_counts_back_from_the_end_of_the_period(tmp_path, bytes_max):
    log = Log(str(tmp_path), bytes_max, None)
    write_numbers(log, range(1000))
    log.close()
    assert numbers(await read(tmp_path, 10, until_ns=500)) == list(range(491, 501))


def test_last_lines_lost_on_a_full_disk_are_reported(tmp_path, monkeypatch):
    log = Log(str(tmp_path), 1000, 1)
    write_numbers(log, range(3))
    with monkeypatch.context() as patch:
        patch.setattr(os, "write", lambda *_: 0)
        write_numbers(log, range(3, 4))
    log.close()
    lines, missing_until_ns = read_all(tmp_path, LogQuery())
    assert numbers(lines) == [0, 1, 2]
    assert missing_until_ns


@pytest.mark.parametrize("grep", ["", "line"])
def test_period_is_found_after_the_clock_has_stepped_back(tmp_path, grep):
    log = Log(str(tmp_path), 2000, None)
    for second in (*range(1000, 1300), *range(100, 400)):
        log.append(b"%d o F line %d\n" % (second * 10**9, second))
    log.close()
    lines, missing_ns = read_all(tmp_path, LogQuery(until_ns=200 * 10**9, grep=grep))
    assert (numbers(lines), missing_ns) == ([*range(100, 201)], 0)


@pytest.mark.parametrize(
    ("text", "found"), [("red ERROR green", [2]), ("31m", [3]), ("\x1b[31mred", [2]), ("R", [1, 2])]
)
def test_search_finds_what_a_terminal_shows(tmp_path, text, found):
    coloured = b"\x1b[31mred ERR\x1b[0mOR \x1b[1;32mgreen"
    (tmp_path / "0").write_bytes(b"1 o F \x1b[0mR\n2 o F %b\n3 o F took 31ms\n" % coloured)
    assert [line.timestamp_ns for line in read_all(tmp_path, LogQuery(grep=text))[0]] == found
