"""Tests for the logs that a node keeps after their tasks are gone."""

from __future__ import annotations

import os
import time
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from swarm.worker.core.machine.log_retention import LOG_AGE_NS
from swarm.worker.runtime.driver import RuntimeFailed
from swarm.worker.runtime.monitor.log import LineSplitter, Log
from tests.support.agent.logs import ArchiveSite


@pytest.fixture
async def site(tmp_path):
    site = ArchiveSite(tmp_path / "logs", SimpleNamespace(write_log_to=lambda *_: True))
    yield site
    await site.archive.close()


async def run_task(site, task_id, *lines, service="web", age_ns=0, stays=False):
    """Write each line to a segment of its own."""
    folder, at_ns = site.add_task(task_id, service), time.time_ns() - age_ns
    log = Log(str(folder), 1, None)
    for line in lines:
        log.append(LineSplitter(b"o").feed(line + b"\n", at_ns))
    log.close()
    for path in folder.iterdir():
        os.utime(path, ns=(at_ns, at_ns))
    if not stays:
        await site.remove_task(task_id)
    return at_ns


async def clean_up(site, *removed):
    find_removed = AsyncMock(return_value=removed)
    await site.archive.clean_up(find_removed)
    return find_removed


async def test_lines_outlive_their_task_and_the_agent(site):
    await run_task(site, "t1", b"first error", age_ns=10**10)
    await run_task(site, "t2", b"second", b"another error")
    await run_task(site, "t3", b"error of a known task", stays=True)
    await run_task(site, "t4", b"error elsewhere", service="db")
    await site.restart()
    assert await site.read_older() == [b"first error", b"second", b"another error"]
    assert await site.read_older(grep="error") == [b"first error", b"another error"]
    assert await site.read_older(since_ns=time.time_ns() - 5 * 10**9, grep="error") == [
        b"another error"
    ]
    assert await site.read_task("t1") == [b"first error"]
    assert not site.missing_until_ns


@pytest.mark.parametrize(
    ("tail", "found", "expected"),
    [(1, 0, b"d"), (3, 0, b"bcd"), (3, 2, b"d"), (3, 3, b""), (3, 7, b""), (9, 0, b"abcd")],
)
async def test_older_tasks_only_fill_up_a_tail(site, tail, found, expected):
    await run_task(site, "t1", b"a", b"b", age_ns=10**10)
    await run_task(site, "t2", b"c", b"d")
    assert b"".join(await site.read_older(tail=tail, found=found)) == expected


async def test_expired_lines_are_reported_if_they_were_asked_for(site):
    expired_ns = await run_task(site, "t1", b"old", age_ns=LOG_AGE_NS + 10**9)
    await run_task(site, "t2", b"recent", age_ns=LOG_AGE_NS - 10**11)
    await clean_up(site)
    await site.restart()
    assert await site.read_older() == [b"recent"]
    assert site.missing_until_ns == expired_ns
    assert not (site.folder / "t1").exists()
    for narrower in ({"since_ns": expired_ns + 1}, {"tail": 1}):
        assert await site.read_older(**narrower) == [b"recent"]
        assert not site.missing_until_ns


async def test_quiet_task_keeps_its_last_lines_while_it_exists(site):
    await run_task(site, "t1", b"a", b"b", b"c", age_ns=2 * LOG_AGE_NS, stays=True)
    await clean_up(site)
    assert await site.read_task("t1") == [b"b", b"c"]
    assert site.missing_until_ns


async def test_noisy_service_pays_for_the_budget(site):
    await run_task(site, "quiet", b"yesterday's error", service="db", age_ns=10**14)
    await run_task(site, "noisy", *[b"%d" % n + b"x" * 100_000 for n in range(30)], stays=True)
    site.archive.budget_bytes = 1_000_000
    await clean_up(site)
    assert 800_000 < site.archive.size_bytes <= 1_000_000
    assert sum(path.stat().st_size for path in site.folder.glob("*/*")) <= 1_000_000
    assert (await site.read_task("noisy"))[-1].startswith(b"29")
    assert site.missing_until_ns
    assert await site.read_older("db") == [b"yesterday's error"]
    assert not site.missing_until_ns


async def test_logs_of_a_removed_service_are_deleted(site):
    await run_task(site, "t1", b"old", age_ns=LOG_AGE_NS + 10**9)
    await run_task(site, "t2", b"recent")
    await run_task(site, "t3", b"moved away", service="db")
    await run_task(site, "t4", b"runs", service="cache", stays=True)
    find_removed = await clean_up(site, "web")
    find_removed.assert_awaited_once_with(["db", "web"])
    assert sorted(path.name for path in site.folder.iterdir()) == ["t3", "t4"]


async def test_tasks_without_output_leave_nothing(site):
    await run_task(site, "t1")
    await clean_up(site)
    assert await site.read_older() == []
    assert (site.missing_until_ns, list(site.folder.iterdir())) == (0, [])
    with pytest.raises(ExceptionGroup) as raised:
        await site.read_task("t1")
    assert "no longer on this node" in str(raised.value.exceptions[0])


async def test_task_fails_to_start_if_its_log_cannot_be_created(site):
    site.folder.write_text("")
    with pytest.raises(RuntimeFailed, match="cannot create the task's log"):
        site.add_task("t1")


async def test_expired_log_of_a_listed_task_is_reported(site):
    expired_ns = await run_task(site, "t1", b"old", age_ns=LOG_AGE_NS + 10**9, stays=True)
    site.machines["t1"].may_run = site.machines["t1"].has_output = False
    site.archive.release_log("t1")
    await clean_up(site)
    assert (await site.read_task("t1"), site.missing_until_ns) == ([], expired_ns)
    await site.read_task("t1", since_ns=expired_ns + 1)
    assert not site.missing_until_ns


async def test_stray_file_hides_no_log(site):
    await run_task(site, "t1", b"kept")
    (site.folder / "notes.txt").write_text("")
    await site.restart()
    assert await site.read_older() == [b"kept"]


async def test_line_in_pieces_counts_once_for_a_tail(site):
    await run_task(site, "t1", b"a", age_ns=10**10)
    (site.add_task("t2") / "0").write_bytes(b"1 o P b\n2 o F c\n")
    await site.remove_task("t2")
    assert await site.read_older(tail=2) == [b"a", b"bc"]
