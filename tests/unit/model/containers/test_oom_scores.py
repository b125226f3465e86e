"""Tests of whom the kernel kills first. Amounts of memory are thousandths of the machine's."""

import pytest

from swarm.model.containers.oom_scores import DAEMON_OOM_SCORE, compute_oom_score


def badness(used: int, reserved: int = 0, requested: int = 0) -> int:
    return used + compute_oom_score(requested, reserved, 1000, DAEMON_OOM_SCORE)


@pytest.mark.parametrize("database", [10, 500, 900])
@pytest.mark.parametrize("reserved", [0, 50])
@pytest.mark.parametrize("requested", [0, 1, 1000])
def test_leak_dies_before_database_within_its_reservation(database, reserved, requested):
    assert badness(reserved + 1, reserved, requested) > badness(database, database)


def test_no_reservation_ranks_a_task_below_swarmd():
    assert badness(0, reserved=5000) > 499 + DAEMON_OOM_SCORE


def test_only_a_negative_request_lowers_the_inherited_score():
    assert compute_oom_score(0, 800, 1000, inherited=500) == 500
    assert compute_oom_score(-5, 800, 1000, inherited=500) == -5
