"""Tests that the gate runs on oci, again on the process runtime."""

import pytest

from tests.integration.test_docker_socket import test_socket_of_a_task_survives_a_restart_of_swarmd
from tests.integration.test_secrets import test_a_secret_is_in_memory_for_its_tasks_and_nowhere_else

__all__ = [
    "test_a_secret_is_in_memory_for_its_tasks_and_nowhere_else",
    "test_socket_of_a_task_survives_a_restart_of_swarmd",
]

pytestmark = pytest.mark.parametrize("runtime_name", ["process"])
