"""The last hour of this node's resource usage, for the machine and for each service.

Time is divided into steps, and each series has one point per step. A later reading in the same step
replaces that step's point. All times are seconds on a clock that never jumps.
See docs/design/monitoring.md.
"""

from __future__ import annotations

import math
from array import array
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from swarm import api
from swarm.model.limits import TASKS_PER_NODE_MAX
from swarm.model.nodes.usage import USAGE_POINTS, USAGE_STEP_S


class Point(NamedTuple):
    """An amount of each resource. NaN means that the amount is unknown."""

    cpu_cores: float
    memory_bytes: float
    disk_bytes: float


class TaskReading(NamedTuple):
    """A running task. Its CPU time and memory are NaN if the runtime couldn't measure it."""

    service_id: str
    age_s: float
    cpu_total_s: float
    memory_bytes: float


class Reading(NamedTuple):
    """The machine and its tasks at one moment."""

    at_s: float
    cpu_total_s: float
    memory_bytes: float
    disk_bytes: float
    capacity: Point
    task_by_id: Mapping[str, TaskReading]
    volume_bytes_by_service: Mapping[str, float]


class UsageHistory:
    """The reading `first` gives no point, because a CPU load needs two readings."""

    def __init__(self, first: Reading) -> None:
        self._latest = first
        # CPU loads are averages since this reading, which is the last one of an earlier step.
        self._baseline = first
        self._step = _step_of(first.at_s) - 1
        self._machine = _Series()
        # The service that was seen longest ago comes first.
        self._series_by_service: dict[str, _Series] = {}

    def is_due(self, now_s: float, service_ids: Iterable[str]) -> bool:
        """Return True if the current step has no point yet, or a service has just started."""
        measured = {task.service_id for task in self._latest.task_by_id.values()}
        return _step_of(now_s) > self._step or not measured.issuperset(service_ids)

    def record(self, reading: Reading) -> None:
        if (steps := _step_of(reading.at_s) - self._step) > 0:
            self._step += steps
            self._baseline = self._latest
            for series in (self._machine, *self._series_by_service.values()):
                series.advance(steps)
        self._latest = reading
        interval_s = reading.at_s - self._baseline.at_s
        cores = (reading.cpu_total_s - self._baseline.cpu_total_s) / interval_s
        self._machine.set_newest(Point(cores, reading.memory_bytes, reading.disk_bytes))
        for service_id, point in _sum_services(reading, self._baseline).items():
            series = self._series_by_service.pop(service_id, None) or _Series()
            series.set_newest(point)
            self._series_by_service[service_id] = series
        kept = [one for one in self._series_by_service.items() if one[1].idle_steps < USAGE_POINTS]
        self._series_by_service = dict(kept[-TASKS_PER_NODE_MAX:])

    def report(self, now_s: float) -> api.NodeUsage:
        # The current step may be about to be measured, so only earlier steps count as missed.
        missed = max(0, _step_of(now_s) - 1 - self._step)
        return api.NodeUsage(
            capacity=api.UsageCapacity(**self._latest.capacity._asdict()),
            machine=self._machine.to_message(missed),
            services={key: one.to_message(missed) for key, one in self._series_by_service.items()},
        )


class _Series:
    """Up to an hour of points, newest first. It has a compact column for each resource."""

    def __init__(self) -> None:
        self._columns = [array("f") for _ in Point._fields]
        self.idle_steps = 0

    def advance(self, steps: int) -> None:
        """Start a new step with a point of zeros. The steps that were skipped become gaps."""
        self.idle_steps += steps
        for column in self._columns:
            column[:0] = array("f", [0, *_gaps(steps - 1)] if column else [])
            del column[USAGE_POINTS:]

    def set_newest(self, point: Point) -> None:
        self.idle_steps = 0
        for column, value in zip(self._columns, point, strict=True):
            column[:1] = array("f", [value])

    def to_message(self, missed_steps: int) -> api.UsageSeries:
        cpu, memory, disk = ([*_gaps(missed_steps), *one][:USAGE_POINTS] for one in self._columns)
        return api.UsageSeries(cpu_cores=cpu, memory_bytes=memory, disk_bytes=disk)


def _sum_services(reading: Reading, baseline: Reading) -> dict[str, Point]:
    """Return the point of each service that has a running task or a volume."""
    interval_s = reading.at_s - baseline.at_s
    cores, memory = defaultdict[str, float](float), defaultdict[str, float](float)
    for task_id, task in reading.task_by_id.items():
        before = baseline.task_by_id.get(task_id)
        if before is not None and before.cpu_total_s <= task.cpu_total_s:
            cores[task.service_id] += (task.cpu_total_s - before.cpu_total_s) / interval_s
        else:
            # A task that is older than the interval gets the average of its whole life.
            cores[task.service_id] += task.cpu_total_s / max(interval_s, task.age_s)
        memory[task.service_id] += task.memory_bytes
    disk = reading.volume_bytes_by_service
    return {key: Point(cores[key], memory[key], disk.get(key, 0)) for key in [*disk, *cores]}


def _step_of(at_s: float) -> int:
    return int(at_s // USAGE_STEP_S)


def _gaps(count: int) -> list[float]:
    return [math.nan] * min(count, USAGE_POINTS)
