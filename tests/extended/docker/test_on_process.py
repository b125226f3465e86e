"""Tests that the gate runs on oci, again on the process runtime."""

import pytest

from tests.support.conformance.tasks import (  # noqa: F401
    test_a_secret_is_in_memory_for_its_tasks_and_nowhere_else,
    test_log_outlives_its_tasks_and_says_what_is_missing,
    test_socket_of_a_task_survives_a_restart_of_swarmd,
)

pytestmark = pytest.mark.parametrize("runtime_name", ["process"])
