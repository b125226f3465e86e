"""Tests for how an agent measures its machine, its tasks and its volumes."""

import itertools
import math
from types import SimpleNamespace

import pytest

from swarm import api
from swarm.worker.runtime.driver import RuntimeFailed, Stats
from swarm.worker.runtime.volumes import Volumes
from swarm.worker.usage import UsageRecorder
from swarm.worker.volumes.sizes import FIRST_INTERVAL_S, WALK_TIMEOUT_S, VolumeSizes

FILE_BYTES = 1 << 16


class Folders(Volumes):
    """Each folder of `root` is a volume."""

    def __init__(self, root):
        self.root = root

    def add_file(self, volume, name):
        (self.root / volume).mkdir(exist_ok=True)
        (self.root / volume / name).write_bytes(b"x" * FILE_BYTES)

    async def list(self):
        folders = self.root.iterdir()
        return [api.Volume(name=one.name, driver="local", mountpoint=str(one)) for one in folders]


@pytest.fixture
def volumes(tmp_path, monkeypatch):
    monkeypatch.setattr("swarm.worker.volumes.sizes._WAIT_S", None)
    folders = Folders(tmp_path)
    folders.add_file("data", "first")
    return folders


async def record_once(volumes, stats):
    """Record two running tasks of the service db, which share their data."""
    status = api.TaskStatus(data=["data", "moved", "/srv"])
    started = SimpleNamespace(started_at_ns=0)
    machine = SimpleNamespace(task=api.Task(service_id="db"), status=status, running=started)
    runtime, tasks = SimpleNamespace(stats=stats), {"t1": machine, "t2": machine}
    recorder = UsageRecorder(volumes.root, runtime, VolumeSizes(volumes.list), tasks)
    await recorder.record_if_due()
    return recorder.report()


async def test_recorder_measures_machine_tasks_and_volumes(volumes):
    async def stats(task_ids):
        return dict.fromkeys(task_ids, Stats(cpu_total_ns=0, memory_bytes=512))

    report = await record_once(volumes, stats)
    assert 0 < report.machine.memory_bytes[0] < report.capacity.memory_bytes
    assert 0 < report.machine.disk_bytes[0] <= report.capacity.disk_bytes
    db = report.services["db"]
    assert (db.memory_bytes, db.disk_bytes) == ([1024], [FILE_BYTES])


async def test_failing_runtime_makes_a_gap_only_for_services(volumes):
    async def stats(_task_ids):
        raise RuntimeFailed("Docker is gone")

    report = await record_once(volumes, stats)
    assert math.isnan(report.services["db"].memory_bytes[0])
    assert report.machine.memory_bytes[0] > 0


async def test_volume_is_measured_again_only_after_a_while(volumes):
    now_s = 0.0
    sizes = VolumeSizes(volumes.list, lambda: now_s)
    await sizes.measure(["data"])
    volumes.add_file("data", "second")
    assert await sizes.measure(["data"]) == {"data": FILE_BYTES}
    now_s += FIRST_INTERVAL_S
    assert await sizes.measure(["data"]) == {"data": 2 * FILE_BYTES}


async def test_volume_that_takes_too_long_has_no_size(volumes):
    sizes = VolumeSizes(volumes.list, itertools.count(step=2 * WALK_TIMEOUT_S).__next__)
    assert math.isnan((await sizes.measure(["data"]))["data"])


async def test_listing_a_volume_gets_it_measured(volumes):
    sizes, listed = VolumeSizes(volumes.list), [api.Volume(name="data"), api.Volume(name="on-nfs")]
    sizes.fill_sizes(listed)
    assert not listed[0].HasField("size_bytes")
    await sizes.measure([])
    sizes.fill_sizes(listed)
    assert (listed[0].size_bytes, listed[1].HasField("size_bytes")) == (FILE_BYTES, False)
