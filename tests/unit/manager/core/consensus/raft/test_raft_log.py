"""Tests for MemoryStorage, Unstable and RaftLog."""

import pytest

from swarm.api import ENTRY_CONF_CHANGE, ENTRY_NORMAL, ConfState, Entry, HardState, Snapshot
from swarm.manager.core.consensus.raft import MemoryStorage
from swarm.manager.core.consensus.raft.errors import (
    Compacted,
    RaftCorrupt,
    SnapshotOutOfDate,
    Unavailable,
)
from swarm.manager.core.consensus.raft.log import RaftLog
from swarm.manager.core.consensus.raft.storage import NO_LIMIT, count_fitting, entry_size
from swarm.manager.core.consensus.raft.unstable import Unstable


def entries(*terms: int, start: int = 1, size: int = 0) -> list[Entry]:
    """Return entries with the given terms, starting at index `start`."""
    return [
        Entry(term=term, index=start + offset, data=b"x" * size)
        for offset, term in enumerate(terms)
    ]


def terms(found) -> list[int]:
    return [entry.term for entry in found]


def stored(*of_terms: int, snapshot: int = 0) -> MemoryStorage:
    storage = MemoryStorage()
    if snapshot:
        storage.apply_snapshot(Snapshot(index=snapshot, term=1))
    storage.append(entries(*of_terms, start=snapshot + 1))
    return storage


class TestMemoryStorage:
    def test_empty_storage_starts_at_index_one(self):
        storage = MemoryStorage()
        assert (storage.first_index(), storage.last_index(), storage.term(0)) == (1, 0, 0)
        assert storage.initial_state() == (HardState(), ConfState())

    def test_terms_reach_one_below_the_first_entry(self):
        storage = stored(4, 5, snapshot=3)
        assert [storage.term(index) for index in (3, 4, 5)] == [1, 4, 5]
        with pytest.raises(Compacted):
            storage.term(2)
        with pytest.raises(Unavailable):
            storage.term(6)

    def test_size_limit_still_returns_one_entry(self):
        storage = stored(1, 2, 3, snapshot=3)
        size = entry_size(storage.entries(4, 5, NO_LIMIT)[0])
        assert terms(storage.entries(4, 7, NO_LIMIT)) == [1, 2, 3]
        assert terms(storage.entries(4, 7, 2 * size)) == [1, 2]
        assert terms(storage.entries(4, 7, 0)) == [1]
        with pytest.raises(Compacted):
            storage.entries(3, 5, NO_LIMIT)
        with pytest.raises(Unavailable):
            storage.entries(4, 8, NO_LIMIT)

    def test_append_replaces_tail_and_skips_compacted_entries(self):
        storage = stored(1, 1, 1)
        storage.append(entries(2, start=2))
        assert terms(storage.entries(1, 3, NO_LIMIT)) == [1, 2]
        storage.compact(1)
        storage.append(entries(9, 3, 3, start=1))
        assert storage.last_index() == 3
        assert terms(storage.entries(2, 4, NO_LIMIT)) == [3, 3]

    def test_a_gap_is_refused(self):
        with pytest.raises(RaftCorrupt, match="leaves a gap"):
            stored(1).append(entries(1, start=3))

    def test_compacting_keeps_the_term_at_its_edge(self):
        storage = stored(1, 2, 3)
        storage.compact(2)
        assert (storage.first_index(), storage.term(2)) == (3, 2)
        with pytest.raises(Compacted):
            storage.compact(2)
        with pytest.raises(Unavailable):
            storage.compact(9)

    def test_snapshots_only_get_newer(self):
        storage = stored(1, 2, 3)
        storage.create_snapshot(2, ConfState(voters=[1]))
        assert storage.snapshot() == Snapshot(index=2, term=2, conf_state=ConfState(voters=[1]))
        assert storage.first_index() == 1
        with pytest.raises(SnapshotOutOfDate):
            storage.create_snapshot(2, ConfState())
        with pytest.raises(SnapshotOutOfDate):
            storage.apply_snapshot(Snapshot(index=1, term=1))
        storage.apply_snapshot(Snapshot(index=9, term=4))
        assert (storage.first_index(), storage.last_index(), storage.term(9)) == (10, 9, 4)


class TestUnstable:
    def test_entries_are_handed_out_only_once(self):
        unstable = Unstable(5)
        unstable.append(entries(1, 1, start=5))
        assert terms(unstable.next_entries()) == [1, 1]
        unstable.hand_out(1)
        assert unstable.next_entries() == []
        unstable.append(entries(2, start=7))
        assert terms(unstable.next_entries()) == [2]

    def test_durable_write_frees_its_and_all_earlier_entries(self):
        unstable = Unstable(5)
        for number, start in ((1, 5), (2, 6), (3, 7)):
            unstable.append(entries(1, start=start))
            unstable.hand_out(number)
        unstable.mark_durable(2)
        assert (unstable.offset, len(unstable.entries)) == (7, 1)
        unstable.mark_durable(3)
        assert (unstable.offset, unstable.entries) == (8, [])
        unstable.mark_durable(3)
        assert unstable.offset == 8

    def test_late_write_of_a_replaced_tail_is_ignored(self):
        """The same entries return while their second write is in progress (the ABA problem)."""
        unstable = Unstable(5)
        unstable.append(entries(1, 1, start=5))
        unstable.hand_out(1)
        unstable.append(entries(2, start=5))
        unstable.hand_out(2)
        unstable.append(entries(1, 1, start=5))
        unstable.hand_out(3)
        unstable.mark_durable(1)
        assert unstable.offset == 5
        unstable.mark_durable(2)
        assert unstable.offset == 5
        assert unstable.term(5) == 1
        unstable.mark_durable(3)
        assert unstable.offset == 7

    def test_write_counts_for_entries_below_replaced_tail(self):
        unstable = Unstable(5)
        unstable.append(entries(1, 1, 1, start=5))
        unstable.hand_out(1)
        unstable.append(entries(2, start=7))
        assert terms(unstable.next_entries()) == [2]
        unstable.mark_durable(1)
        assert unstable.offset == 7
        assert terms(unstable.entries) == [2]

    def test_append_below_the_offset_moves_the_offset_back(self):
        unstable = Unstable(5)
        unstable.append(entries(3, 3, start=3))
        assert (unstable.offset, terms(unstable.next_entries())) == (3, [3, 3])

    def test_late_write_from_before_snapshot_is_ignored(self):
        unstable = Unstable(5)
        unstable.append(entries(1, 1, 1, 1, start=5))
        unstable.hand_out(1)
        unstable.restore(Snapshot(index=6, term=2))
        unstable.append(entries(2, start=7))
        unstable.mark_durable(1)
        assert (unstable.offset, terms(unstable.next_entries())) == (7, [2])

    def test_a_snapshot_replaces_all_and_is_written_once(self):
        unstable = Unstable(5)
        unstable.append(entries(1, start=5))
        unstable.hand_out(1)
        unstable.restore(Snapshot(index=9, term=2))
        assert (unstable.last_index(), unstable.term(9), unstable.offset) == (9, 2, 10)
        unstable.mark_durable(1)
        assert unstable.snapshot is not None
        assert unstable.offset == 10
        unstable.hand_out(2)
        assert unstable.next_snapshot() is None
        unstable.restore(Snapshot(index=12, term=2))
        unstable.mark_durable(2)
        assert unstable.next_snapshot() == Snapshot(index=12, term=2)
        unstable.hand_out(3)
        unstable.mark_durable(3)
        assert unstable.snapshot is None

    def test_a_gap_is_an_error(self):
        with pytest.raises(AssertionError):
            Unstable(5).append(entries(1, start=7))


class TestRaftLog:
    def log(self, *stable: int, then: tuple[int, ...] = (), snapshot: int = 0) -> RaftLog:
        log = RaftLog(stored(*stable, snapshot=snapshot))
        if then:
            log.append(entries(*then, start=log.last_index() + 1))
        return log

    def test_slice_spans_storage_and_unstable_entries(self):
        log = self.log(1, 1, then=(2, 2))
        assert terms(log.slice(1, 5)) == [1, 1, 2, 2]
        assert terms(log.slice(2, 4)) == [1, 2]
        assert terms(log.slice(3, 5)) == [2, 2]
        assert log.slice(3, 3) == []
        size = entry_size(log.slice(1, 2)[0])
        assert terms(log.slice(1, 5, 3 * size)) == [1, 1, 2]
        assert terms(log.slice(1, 5, size)) == [1]

    def test_terms_are_known_from_the_snapshot_onward(self):
        log = self.log(2, snapshot=4)
        assert [log.known_term(index) for index in (3, 4, 5, 6)] == [0, 1, 2, 0]
        with pytest.raises(Compacted):
            log.term(3)
        with pytest.raises(Unavailable):
            log.term(6)
        with pytest.raises(Compacted):
            log.slice(4, 6)

    @pytest.mark.parametrize(
        ("index", "term", "expected"),
        [(1, 4, True), (9, 2, False), (3, 3, True), (2, 3, False), (4, 3, True)],
    )
    def test_up_to_date_compares_term_then_log_length(self, index, term, expected):
        assert self.log(1, 2, 3).up_to_date(index, term) is expected

    def test_an_append_that_does_not_fit_is_refused(self):
        log = self.log(1, 2, 3)
        assert log.maybe_append(3, 2, entries(4, start=4), 3) is None
        assert log.maybe_append(4, 4, entries(4, start=5), 3) is None
        assert (log.last_index(), log.committed) == (3, 0)

    def test_append_commits_only_up_to_the_last_match(self):
        log = self.log(1, 2, 3)
        assert log.maybe_append(1, 1, entries(2, start=2), 3) == 2
        assert log.committed == 2
        assert log.maybe_append(3, 3, [], 9) == 3
        assert log.committed == 3

    def test_old_append_does_not_truncate_matching_entries(self):
        """A delayed or duplicated append must not remove later entries (Raft, 5.3)."""
        log = self.log(1, 2, 3)
        assert log.maybe_append(0, 0, entries(1, 2), 0) == 2
        assert log.last_index() == 3
        assert log.unstable.entries == []

    def test_conflict_replaces_all_later_entries(self):
        log = self.log(1, 1, 1)
        assert log.maybe_append(1, 1, entries(1, 2, 2, start=2), 0) == 4
        assert terms(log.slice(1, 5)) == [1, 1, 2, 2]
        assert log.unstable.offset == 3

    def test_a_conflict_below_the_commit_index_is_corruption(self):
        log = self.log(1, 1, 1)
        log.commit_to(2)
        with pytest.raises(RaftCorrupt, match="would replace a committed one"):
            log.maybe_append(1, 1, entries(2, start=2), 0)

    def test_committing_beyond_the_end_is_corruption(self):
        with pytest.raises(RaftCorrupt, match="lost a part of its log"):
            self.log(1).commit_to(2)

    def test_the_commit_index_never_falls(self):
        log = self.log(1, 1)
        log.commit_to(2)
        log.commit_to(1)
        assert log.committed == 2

    def test_only_entry_of_the_current_term_is_committed(self):
        log = self.log(1, 2, 2)
        assert not log.maybe_commit(2, 3)
        assert not log.maybe_commit(9, 0)
        assert log.maybe_commit(2, 2)
        assert not log.maybe_commit(2, 2)
        assert log.committed == 2

    @pytest.mark.parametrize(
        ("index", "term", "expected"),
        [
            (9, 2, (1, 1)),
            (9, 3, (4, 3)),
            (9, 5, (9, 5)),
            (9, 1, (1, 1)),
            (6, 4, (4, 3)),
            (9, 0, (0, 0)),
            (12, 5, (12, 0)),
        ],
    )
    def test_find_conflict_by_term(self, index, term, expected):
        log = self.log(1, 3, 3, 3, 5, 5, 5, then=(5, 5))
        assert log.find_conflict_by_term(index, term) == expected

    def test_conflict_below_a_snapshot_has_an_unknown_term(self):
        assert self.log(3, 3, snapshot=4).find_conflict_by_term(6, 0) == (3, 0)

    def test_entries_are_applied_once_and_in_order(self):
        log = self.log(1, 1, then=(1, 1))
        log.commit_to(4)
        found = log.next_committed()
        assert [entry.index for entry in found] == [1, 2]
        log.accept_applying(found)
        assert not log.has_next_committed()
        log.applied_to(2)
        log.unstable.hand_out(1)
        log.unstable.mark_durable(1)
        log.storage.append(entries(1, 1, start=3))
        assert [e.index for e in log.next_committed()] == [3, 4]

    def test_unapplied_entries_are_limited_by_size(self):
        storage = MemoryStorage()
        storage.append(entries(1, 1, 1, 1, size=100))
        size = entry_size(storage.entries(1, 2, NO_LIMIT)[0])
        log = RaftLog(storage, max_applying_size=2 * size)
        log.commit_to(4)
        found = log.next_committed()
        assert len(found) == 2
        log.accept_applying(found)
        assert log.next_committed() == []
        assert log.applied_to(1) == 0
        assert not log.has_next_committed()
        assert log.applied_to(2) == 200
        assert len(log.next_committed()) == 2

    def test_entries_above_the_limit_wait_for_apply(self):
        storage = MemoryStorage()
        storage.append(entries(1, 1, size=100))
        log = RaftLog(storage, max_applying_size=150)
        log.commit_to(2)
        found = log.next_committed()
        log.accept_applying(found)
        assert [entry.index for entry in found] == [1]
        assert not log.has_next_committed()
        log.applied_to(1)
        assert log.has_next_committed()

    def test_applying_an_entry_never_handed_out_is_corruption(self):
        log = self.log(1, 1)
        log.commit_to(2)
        with pytest.raises(RaftCorrupt, match="never given out"):
            log.applied_to(1)

    def test_no_entry_is_handed_out_before_snapshot_is_applied(self):
        log = self.log(1)
        log.restore(Snapshot(index=7, term=3))
        log.append(entries(3, start=8))
        log.commit_to(8)
        assert not log.has_next_committed()
        log.accept_snapshot(7)
        log.unstable.hand_out(1)
        log.unstable.mark_durable(1)
        log.storage.apply_snapshot(Snapshot(index=7, term=3))
        log.storage.append(entries(3, start=8))
        assert not log.has_next_committed()
        log.applied_to(7)
        assert [e.index for e in log.next_committed()] == [8]


@pytest.mark.parametrize("kind", [ENTRY_NORMAL, ENTRY_CONF_CHANGE])
@pytest.mark.parametrize("number", [0, 1, 127, 128, 2**14 - 1, 2**14, 2**64 - 1])
@pytest.mark.parametrize("length", [0, 1, 127, 128, 20_000])
def test_entry_size_equals_its_serialized_size(kind, number, length):
    entry = Entry(term=number, index=number, type=kind, data=b"x" * length)
    assert entry_size(entry) == entry.ByteSize()


def test_one_entry_always_fits():
    assert count_fitting(entries(1, 1, size=500), 10) == 1
    assert count_fitting([], 10) == 0
