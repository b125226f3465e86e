"""The conformance tests of tasks, on oci."""

from tests.support.conformance.tasks import (  # noqa: F401
    test_a_secret_is_in_memory_for_its_tasks_and_nowhere_else,
    test_commit_keeps_files_and_settings_but_no_mounts,
    test_full_disk_loses_only_what_nothing_needs,
    test_log_outlives_its_tasks_and_says_what_is_missing,
    test_socket_of_a_task_survives_a_restart_of_swarmd,
)
