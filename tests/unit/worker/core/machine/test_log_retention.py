"""Tests for the budget of a node's logs."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from swarm.worker.core.machine.log_retention import (
    LOG_AGE_NS,
    Segment,
    TaskLog,
    choose_budget,
    choose_deletions,
)
from tests.support.sweeps import sample

GIB = 1 << 30
NOW_NS = 10 * LOG_AGE_NS


@pytest.mark.parametrize(
    ("setting", "disk", "free", "logs", "budget"),
    [
        (0, 20, 15, 0, 2),
        (0, 500, 400, 0, 4),
        (50, 500, 400, 0, 50),
        (0, 20, 3, 2, 1),  # Logs give way to keep a fifth of the disk free.
        (0, 500, 5, 1, 2),
        (0, 20, 0, 2, 0.125),
        (0.0625, 20, 0, 2, 0.0625),
    ],
)
def test_budget_follows_the_disk(setting, disk, free, logs, budget):
    assert choose_budget(int(setting * GIB), disk * GIB, free * GIB, logs * GIB) == budget * GIB


def test_segment_lasts_exactly_as_long_as_promised():
    ages = [LOG_AGE_NS + 1, LOG_AGE_NS, 0]
    log = TaskLog("t", "web", 1, [Segment(n, 1, NOW_NS - age) for n, age in enumerate(ages)])
    assert [segment.number for _, segment in choose_deletions([log], (), 2, NOW_NS)] == [0]


@pytest.mark.parametrize("seed", sample(range(300)))
def test_deletions_keep_the_budget_and_are_fair(seed):
    rng, logs = random.Random(seed), []
    for task in range(rng.randint(1, 20)):
        count = rng.choice((0, 1, 2, 3, 40))
        times = sorted(NOW_NS - rng.randrange(int(1.2 * LOG_AGE_NS)) for _ in range(count))
        segments = [Segment(n, rng.randint(1, 100), at) for n, at in enumerate(times)]
        logs.append(TaskLog(f"t{task}", f"s{rng.randrange(5)}", 1, segments))
    present = {log.task_id for log in logs if rng.random() < 0.3}
    budget = rng.randint(100, 8000)
    protected = {log.task_id: log.segments[-2:] if log.task_id in present else [] for log in logs}
    share = budget / len({log.service_id for log in logs})

    def measure():
        sizes = Counter()
        for log in logs:
            sizes[log.service_id] += log.size_bytes
        return sizes

    for log, segment in list(choose_deletions(logs, present, budget, NOW_NS)):
        assert segment == log.segments[0]
        assert segment not in protected[log.task_id]
        if segment.written_at_ns >= NOW_NS - LOG_AGE_NS:
            assert measure().total() > budget
            assert measure()[log.service_id] > share
        del log.segments[0]
    sizes = measure()
    for log in logs:
        for segment in set(log.segments) - set(protected[log.task_id]):
            assert segment.written_at_ns >= NOW_NS - LOG_AGE_NS
            assert sizes.total() <= budget or sizes[log.service_id] <= share
