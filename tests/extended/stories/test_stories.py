"""Runs new stories for ten minutes, and a job for a simulated month."""

import time

import pytest
from hypothesis import settings
from hypothesis.stateful import run_state_machine_as_test

from tests.support.stories.commands import Story
from tests.support.stories.growth import check_job_is_bounded

pytestmark = pytest.mark.timeout(3600)


def test_new_stories_neither_delete_nor_hide_data() -> None:
    batch = settings(derandomize=False, max_examples=50, stateful_step_count=40)
    deadline = time.monotonic() + 600
    while time.monotonic() < deadline:
        run_state_machine_as_test(Story, settings=batch)


def test_job_leaves_nothing_growing_in_a_month() -> None:
    check_job_is_bounded(minutes=30 * 24 * 60)
