"""Example-based and property tests for Raft configuration changes."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.api import ConfChange, ConfChangeSingle, ConfState
from swarm.manager.core.consensus.raft.confchange import apply_change, restore
from swarm.manager.core.consensus.raft.tracker import ProgressTracker
from tests.support.cores.raft_driver import describe_config, describe_progress, parse_change


class Config:
    """A configuration that changes step by step."""

    def __init__(self, *steps: str) -> None:
        self.tracker = ProgressTracker(max_inflight=10)
        for step in steps:
            self.change(step)

    def change(self, word: str) -> str:
        tracker = self.tracker
        tracker.config, tracker.progress = apply_change(tracker, 10, parse_change(word))
        return describe_config(tracker.config)


def test_a_change_moves_one_member():
    config = Config("v1")
    assert config.change("v2") == "voters=(1 2)"
    assert config.change("l3") == "voters=(1 2) learners=(3)"
    assert config.change("v3") == "voters=(1 2 3)"
    assert config.change("l1") == "voters=(2 3) learners=(1)"
    assert config.change("r1") == "voters=(2 3)"
    assert config.change("r1") == "voters=(2 3)"


def test_a_new_node_is_probed_from_the_end_and_counts_as_active():
    config = Config("v1", "l2")
    assert config.tracker.progress[2].next == 10
    assert config.tracker.progress[2].match == 0
    assert config.tracker.progress[2].recent_active
    assert config.tracker.progress[2].is_learner
    assert not config.tracker.progress[1].is_learner


def test_a_node_added_to_an_empty_log_is_sent_its_first_entry():
    _, progress = apply_change(ProgressTracker(), 0, parse_change("v1"))
    assert (progress[1].match, progress[1].next) == (0, 1)


def test_promoted_learner_keeps_its_progress():
    config = Config("v1", "l2")
    config.tracker.progress[2].maybe_update(12)
    config.change("v2")
    assert config.tracker.progress[2].match == 12


@pytest.mark.parametrize(
    ("steps", "word", "reason"),
    [
        ([], "l1", "removed all voters"),
        (["v1"], "r1", "removed all voters"),
        (["v1"], "l1", "removed all voters"),
        (["v1"], "v0", "names no node"),
    ],
)
def test_rejected_change_has_a_reason_and_no_effect(steps, word, reason):
    config = Config(*steps)
    before, progress = config.tracker.config, dict(config.tracker.progress)
    described = {node: describe_progress(value) for node, value in progress.items()}
    with pytest.raises(ValueError, match=reason):
        config.change(word)
    assert config.tracker.config == before
    assert config.tracker.progress == progress
    assert {node: describe_progress(value) for node, value in progress.items()} == described


def test_an_unknown_kind_is_refused():
    single = ConfChangeSingle(node_id=2)
    single.type = 77
    with pytest.raises(ValueError, match="unexpected conf change type 77"):
        apply_change(Config("v1").tracker, 10, ConfChange(single=single))


@given(st.permutations(range(1, 10)), st.integers(1, 5), st.integers(0, 2))
def test_every_state_is_restored_as_it_was(ids, voter_count, learner_count):
    state = ConfState(
        voters=sorted(ids[:voter_count]), learners=sorted(ids[voter_count:][:learner_count])
    )
    config, progress = restore(ProgressTracker(), 20, state)
    assert config.conf_state() == state
    assert set(progress) == {*state.voters, *state.learners}
    assert {node for node in progress if progress[node].is_learner} == set(state.learners)


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        (ConfState(learners=[1]), "no voters"),
        (ConfState(voters=[1, 2], learners=[2]), "2 is both a voter and a learner"),
    ],
)
def test_impossible_state_is_not_restored(state, reason):
    with pytest.raises(ValueError, match=reason):
        restore(ProgressTracker(), 20, state)


@given(st.lists(st.tuples(st.sampled_from("vlr"), st.integers(1, 6)), max_size=20))
def test_any_sequence_of_changes_keeps_the_invariants(steps):
    config = Config("v1")
    for kind, node in steps:
        before = config.tracker.config
        with suppress(ValueError):
            config.change(f"{kind}{node}")
        after = config.tracker.config
        assert after.voters
        assert not after.learners & after.voters
        assert set(config.tracker.progress) == after.voters | after.learners
        assert before.voters ^ after.voters <= {node}
