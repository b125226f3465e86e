"""Tests that the past log lines of several tasks come in the order of their time."""

from types import SimpleNamespace

import pytest

from swarm import api
from swarm.client import SwarmError
from swarm.client.operations.logs import follow_logs


def lines(task_id, *times, is_unsorted=True, partial=()):
    found = [api.LogLine(task_id=task_id, timestamp_ns=at, partial=at in partial) for at in times]
    return api.ServiceLogsResponse(lines=found, is_unsorted=is_unsorted)


def read(answers):
    client = SimpleNamespace(services=SimpleNamespace(logs=lambda _: iter(answers)))
    for answer in follow_logs(client, ["web"], api.LogOptions()):
        yield from (f"{line.task_id}{line.timestamp_ns}" for line in answer.lines)


def test_backlog_is_merged_before_new_lines():
    answers = [
        lines("a", 1, 4),
        lines("b", 2, 3, 6),
        lines("a", 5),
        lines("c", 1, is_unsorted=False),
    ]
    assert list(read(answers)) == ["a1", "b2", "b3", "a4", "a5", "b6", "c1"]


def test_task_keeps_its_order_and_its_long_lines():
    answers = [lines("a", 1, 3, 6, 4, partial=[1]), lines("b", 2, 5)]
    assert list(read(answers)) == ["a1", "a3", "b2", "b5", "a6", "a4"]


def test_lines_before_an_error_are_not_lost():
    def answers():
        yield lines("a", 1)
        raise SwarmError("no manager answers")

    found = read(answers())
    assert next(found) == "a1"
    with pytest.raises(SwarmError, match="no manager"):
        next(found)


def test_search_fails_if_an_old_manager_ignores_it():
    answers = [api.ServiceLogsResponse(lines=[{"data": data}]) for data in (b"an Error", b"fine")]
    answers[0].is_searched = True  # The second answer comes from another manager.
    client = SimpleNamespace(services=SimpleNamespace(logs=lambda _: iter(answers)))
    found = follow_logs(client, ["web"], api.LogOptions(grep="error", ignore_case=True))
    assert next(found).lines[0].data == b"an Error"
    with pytest.raises(SwarmError, match="too old to search"):
        next(found)
