"""Tests that the gate runs on oci, again on Docker."""

from pathlib import Path

import pytest

from tests.support.conformance.port_forward import check_port_forward
from tests.support.conformance.tasks import (  # noqa: F401
    test_a_secret_is_in_memory_for_its_tasks_and_nowhere_else,
    test_commit_keeps_files_and_settings_but_no_mounts,
    test_full_disk_loses_only_what_nothing_needs,
    test_log_outlives_its_tasks_and_says_what_is_missing,
    test_socket_of_a_task_survives_a_restart_of_swarmd,
)
from tests.support.loopback.cluster import Clusters

pytestmark = pytest.mark.parametrize("runtime_name", ["docker"])


def test_private_port_reaches_this_machine(
    clusters: Clusters, tmp_path: Path, runtime_name: str
) -> None:
    check_port_forward(clusters.up(1, 1, runtime_name), tmp_path / "output")
