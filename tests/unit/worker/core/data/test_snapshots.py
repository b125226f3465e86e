"""When an agent takes snapshots, when they expire, and in which order they give way."""

from unittest.mock import Mock

import pytest

from swarm import api
from swarm.model.snapshots import SNAPSHOTS_PER_DATASET_MAX
from swarm.model.time.durations import NS_PER_HOUR
from swarm.worker.core import effects, events
from swarm.worker.core.data.retention import list_expired
from swarm.worker.core.data.snapshots import Snapshots
from swarm.worker.core.retries import Retries
from swarm.worker.volumes.pool.snapshot_store import SnapshotStore
from swarm.worker.volumes.snapshots.keeper import SnapshotKeeper

GIB = 1 << 30
HOUR_S = 3600.0
DATASET = api.Dataset(id="d", generation={"id": "g1", "is_in_pool": True})
NO_DUTY = api.SnapshotDuty()


def at(hour: float, release: int = 0) -> api.VolumeBackup:
    taken_at_ns = int(hour * NS_PER_HOUR)
    return api.VolumeBackup(
        id=f"{hour:g}", dataset_id="d", taken_at_ns=taken_at_ns, before_release=release
    )


def expired_at(hour: float, snapshots, duty=NO_DUTY) -> list[str]:
    return [one.id for one in list_expired(snapshots, duty, int(hour * NS_PER_HOUR))]


class Node:
    def __init__(self, *stored: api.VolumeBackup, hour: float = 0, **asked) -> None:
        self.core, self.stored = Snapshots(Retries(1, 8)), list(stored)
        self.now, self.clock_s, self.active = 100.0, hour * HOUR_S - 100.0, {"g1": DATASET}
        self.assign(**asked)
        self.core.handle(self.listed(), self.now)

    def assign(self, obsolete=(), steps=(), **asked) -> None:
        duty = api.SnapshotDuty(dataset_id="d", release=7, release_snapshot=asked or None)
        self.core.assign(
            api.DataAssignments(snapshots=[duty], obsolete_snapshot_ids=obsolete, steps=steps)
        )

    def listed(self) -> events.SnapshotsListed:
        return events.SnapshotsListed({"d": list(self.stored)} if self.stored else {})

    def give(self, *given: events.Event, after_s: float = 0.0) -> list[effects.Effect]:
        self.now += after_s
        for event in given or [events.Wake()]:
            self.core.handle(event, self.now)
        return self.core.reconcile(self.active, self.now, int((self.now + self.clock_s) * 1e9))

    def finish(self, take: effects.TakeSnapshot) -> list[effects.Effect]:
        self.stored.append(take.snapshot)
        return self.give(self.listed(), events.SnapshotEnded("d"))

    def shed(self, free_gib: float, after_s: float = 10.0) -> list[list[str]]:
        """Return the ids of each batch that gives way, if none of them frees any space."""
        room = events.PoolMeasured(events.Supply(int(free_gib * GIB), 100 * GIB))
        batches, out = [], self.give(room, after_s=after_s)
        while out:
            (deletion,) = out
            assert deletion.frees_space
            batches.append([one.id for one in deletion.snapshots])
            self.stored = [one for one in self.stored if one not in deletion.snapshots]
            out = self.give(self.listed(), events.SnapshotsDeleted())
        return batches

    def report(self) -> api.DataReport:
        self.core.add_to_report(report := api.DataReport())
        return report


def test_hourly_snapshot_compares_only_with_this_agents():
    node = Node(at(0), hour=0.5)
    assert node.give() == node.give(after_s=HOUR_S / 2 - 1) == []
    assert node.core.next_wakeup() == node.now + 1
    (first,) = node.give(after_s=1)
    assert (first.generation_id, first.unless_like_id) == ("g1", "")
    assert (first.snapshot.release, first.snapshot.before_release) == (7, 0)
    assert node.core.busy_ids == {"g1"}
    assert node.finish(first) == node.give(after_s=HOUR_S - 1) == []
    (second,) = node.give(after_s=1)
    assert second.unless_like_id == first.snapshot.id != second.snapshot.id
    assert node.give(events.SnapshotEnded("d")) == []
    assert node.give(after_s=HOUR_S)[0].unless_like_id == first.snapshot.id


def test_clock_that_was_ahead_delays_a_snapshot_by_an_hour():
    node = Node(at(1000), hour=1)
    assert node.give() == []
    assert len(node.give(after_s=HOUR_S)) == 1


def test_failed_hourly_snapshot_is_tried_again_soon():
    node = Node(hour=2)
    assert len(node.give()) == 1
    assert node.give(events.SnapshotEnded("d", "error"), after_s=1) == []
    assert len(node.give(after_s=300)) == 1


def test_nothing_happens_before_the_disk_is_listed():
    core = Snapshots(Retries(1, 8))
    duty = api.SnapshotDuty(dataset_id="d", release_snapshot={"id": "r", "release": 2})
    core.assign(api.DataAssignments(snapshots=[duty]))
    assert core.reconcile({"g1": DATASET}, 1.0, NS_PER_HOUR) == []
    assert not core.wants_kept("d")


def test_releases_snapshot_is_taken_once_and_reported():
    node = Node(id="r", release=2)
    (take,) = node.give()
    assert (take.snapshot.id, take.snapshot.release, take.snapshot.before_release) == ("r", 1, 2)
    assert not node.report().snapshots
    assert node.finish(take) == []
    assert node.core.changed
    told = api.SnapshotReport(dataset_id="d", release_snapshot_id="r", has_release_snapshot=True)
    assert list(node.report().snapshots) == [told]
    assert Node(take.snapshot, id="r", release=2).give() == []


def test_failed_snapshot_of_a_release_is_not_repeated():
    node = Node(id="r", release=2)
    node.give()
    assert node.give(events.SnapshotEnded("d", "Input/output error")) == []
    assert node.report().snapshots[0].error == "Input/output error"
    node.assign(id="next", release=3)
    assert node.give()[0].snapshot.id == "next"


def test_snapshot_that_was_taken_elsewhere_is_only_missed():
    node = Node(id="r", release=2, state=api.SNAPSHOT_STATE_TAKEN)
    assert node.give() == []
    assert not node.report().snapshots[0].has_release_snapshot


def test_two_days_have_a_snapshot_before_each_moment():
    assert expired_at(100, [at(1), at(51), at(52), at(53), at(99)]) == ["1"]
    assert expired_at(100.5, [at(1), at(51), at(52), at(53), at(99)]) == ["1", "51"]
    assert expired_at(1000, [at(1), at(999)]) == []


def test_last_ten_releases_and_the_needed_one_outlast_two_days():
    snapshots = [*(at(number, number) for number in range(1, 14)), at(14), at(15)]
    assert expired_at(500, snapshots) == ["1", "2", "3", "14"]
    duty = api.SnapshotDuty(release_snapshot={"id": "13", "needed_id": "2"})
    assert expired_at(500, snapshots, duty) == ["1", "3", "14"]


def test_many_releases_dont_push_out_hourly_snapshots():
    snapshots = [at(1), at(2), *(at(3 + n / 100, n + 1) for n in range(SNAPSHOTS_PER_DATASET_MAX))]
    assert expired_at(5, snapshots) == ["3", "3.01"]


def stocked() -> Node:
    snapshots = [at(0, 5), at(1, 6), *map(at, range(2, 10))]
    return Node(*snapshots, hour=9, id="1", needed_id="0", state=api.SNAPSHOT_STATE_TAKEN)


def test_snapshots_give_way_oldest_first_and_the_releases_last():
    node = stocked()
    assert node.shed(4.1) == []
    assert node.shed(3.9) == [["2"], ["3", "4"], ["5", "6", "7", "8"]]
    assert not node.report().lacks_snapshot_room
    assert [one.id for one in node.core.list_spare()] == ["9"]
    assert node.shed(0.9) == [["9"], ["0"], ["1"]]
    assert node.report().lacks_snapshot_room
    assert not node.core.wants_kept("d")
    assert node.give(after_s=2 * HOUR_S) == node.shed(1.4) == []
    assert node.report().lacks_snapshot_room


@pytest.mark.parametrize(("after_s", "count"), [(2.0, 7), (10.0, 0)])
def test_fast_writer_makes_snapshots_give_way_sooner(after_s, count):
    node = stocked()
    node.shed(9)
    assert sum(map(len, node.shed(6.5, after_s))) == count


def test_writer_that_would_fill_the_disk_waits_for_the_room():
    node = stocked()
    node.active = {"g1": api.Dataset(id="d", volumes=[{"name": "db", "created": True}])}
    node.active["g1"].generation.CopyFrom(DATASET.generation)

    def measure(free_gib: float) -> list[effects.Effect]:
        room = events.Supply(int(free_gib * GIB), 100 * GIB)
        return node.give(events.PoolMeasured(room), after_s=1)

    (first,) = measure(3)
    assert (len(first.snapshots), first.paused_volumes) == (1, ())
    assert measure(2.5) == []
    (urgent,) = measure(1.5)
    assert [one.id for one in urgent.snapshots] == [*"23456789"]
    assert urgent.paused_volumes == ("db",)
    assert measure(1.4) == []
    node.stored = node.stored[:2]
    assert node.give(node.listed(), events.SnapshotsDeleted()) == []
    assert measure(20) == node.give(events.SnapshotsDeleted()) == []


def test_failed_deletion_is_tried_again():
    node = Node(at(0), obsolete=["d"])
    deletion = effects.DeleteSnapshots([at(0)], are_obsolete=True)
    assert node.give() == [deletion]
    assert node.give(events.SnapshotsDeleted("busy")) == []
    assert node.give(after_s=1) == [deletion]


def test_snapshot_doesnt_expire_under_a_restore():
    node = Node(at(0), at(1), hour=99, steps=[{"clone": {"snapshot_id": "0"}}])
    node.active = {}
    assert node.give() == []
    node.assign()
    assert node.give() == [effects.DeleteSnapshots([at(0)])]


@pytest.mark.parametrize(("obsolete", "refused"), [([], ["0"]), (["d"], [])])
async def test_former_standby_takes_its_snapshots_again(tmp_path, obsolete, refused):
    node = Node(at(0), at(1), hour=99, obsolete=obsolete)
    node.active = {}
    store = Mock(snapshots=SnapshotStore(Mock(exists=False), tmp_path))
    (deletion,) = node.give()
    await SnapshotKeeper(store, Mock(), Mock()).perform_effect(deletion)
    assert store.snapshots.list_deleted("d") == refused


def test_release_whose_snapshot_gave_way_gets_no_later_one():
    node = Node(id="r", release=2)
    node.finish(*node.give())
    node.stored = []
    assert node.give(node.listed()) == []
    assert node.report().snapshots[0].error == "Its disk is almost full."


def test_full_disk_refuses_a_releases_snapshot():
    node = Node()
    node.shed(1.4)
    assert not node.report().lacks_snapshot_room
    node.shed(0.9)
    node.assign(id="r", release=2)
    assert node.give() == []
    assert node.report().snapshots[0].error == "Its disk is almost full."


@pytest.mark.parametrize(("asked_id", "last"), [("missing", "1"), ("0", "0")])
def test_nearest_way_back_gives_way_last(asked_id, last):
    node = Node(at(0, 5), at(1, 6), at(2), hour=2, id=asked_id, state=api.SNAPSHOT_STATE_TAKEN)
    assert node.shed(0.9)[-1] == [last]
