"""Tests for the hour of usage that an agent keeps."""

import math

from swarm.model.limits import TASKS_PER_NODE_MAX
from swarm.model.nodes.usage import USAGE_HISTORY_S, USAGE_POINTS, USAGE_STEP_S
from swarm.worker.core.machine.usage import Point, Reading, TaskReading, UsageHistory

OLD_S = 100_000.0


def reading(at_s, volumes=None, **task_by_id):
    """Return a reading of a machine that keeps two cores busy."""
    return Reading(at_s, 2 * at_s, 1024, 4096, Point(4, 2048, 8192), task_by_id, volumes or {})


def web(cpu_total_s, memory_bytes=100, age_s=OLD_S):
    return TaskReading("web", age_s, cpu_total_s, memory_bytes)


def record(first, *readings):
    history = UsageHistory(first)
    for one in readings:
        history.record(one)
    return history


def with_gaps(points):
    return [None if math.isnan(point) else point for point in points]


def test_service_is_the_sum_of_its_changing_tasks():
    history = record(
        reading(0, t1=web(500), t2=web(900)),
        reading(30, t1=web(530), t2=web(915)),
        reading(60, {"web": 64}, t1=web(560), t3=web(7.5, memory_bytes=50, age_s=10)),
    )
    report = history.report(61)
    assert report.services["web"].cpu_cores == [1.25, 1.5]
    assert report.services["web"].memory_bytes == [150, 200]
    assert report.services["web"].disk_bytes == [64, 0]
    assert (report.machine.cpu_cores, report.capacity.cpu_cores) == ([2, 2], 4)


def test_adopted_task_shows_no_spike():
    history = record(reading(0), reading(3, t1=web(OLD_S / 2)))
    assert history.report(3).services["web"].cpu_cores == [0.5]


def test_new_service_is_due_and_hides_no_load_of_others():
    history = record(reading(0, t1=web(0)), reading(30, t1=web(20)))
    assert not history.is_due(40, ["web"])
    assert history.is_due(40, ["web", "db"])
    history.record(reading(40, t1=web(20), t2=TaskReading("db", 1, 0, 7)))
    report = history.report(40)
    assert (report.services["web"].cpu_cores, report.services["db"].memory_bytes) == ([0.5], [7])
    assert not history.is_due(59, ["web", "db"])
    assert history.is_due(60, [])


def test_missed_steps_are_gaps_and_a_stopped_service_is_zero():
    history = record(reading(0), reading(30, t1=web(0)), reading(120, t1=web(0)), reading(150))
    assert with_gaps(history.report(181).services["web"].memory_bytes) == [0, 100, None, None, 100]
    assert with_gaps(history.report(210).machine.cpu_cores) == [None, 2, 2, None, None, 2]
    assert with_gaps(history.report(10**9).machine.cpu_cores) == [None] * USAGE_POINTS


def test_task_that_cannot_be_measured_makes_one_gap():
    history = record(
        reading(0), reading(30, t1=web(math.nan, math.nan)), reading(60, t1=web(OLD_S))
    )
    assert with_gaps(history.report(60).services["web"].cpu_cores) == [1, None]


def test_history_is_bounded_in_time_and_services():
    many = {f"t{n}": TaskReading(f"s{n}", 1, 0, 0) for n in range(TASKS_PER_NODE_MAX)}
    history = record(reading(0), reading(3, t1=web(0)), reading(6, **many))
    assert set(history.report(6).services) == {task.service_id for task in many.values()}

    times = range(USAGE_STEP_S, USAGE_HISTORY_S + 2 * USAGE_STEP_S, USAGE_STEP_S)
    report = record(reading(0), reading(3, t1=web(0)), *map(reading, times)).report(times[-1])
    assert (len(report.machine.cpu_cores), len(report.services)) == (USAGE_POINTS, 0)
