"""Link each known behaviour of Docker Swarm to a test or to a documented difference.

The list comes from reading moby/swarmkit and docker/cli. An entry fails if its test is deleted, or
if its difference disappears from docs/reference/differences.md.
"""

from __future__ import annotations

import re
from functools import cache

import pytest

from tests.support.paths import ROOT

TESTS = ROOT / "tests"
DIFFERENCES = ROOT / "docs" / "reference" / "differences.md"

# Maps each behaviour of Docker Swarm to the names of the tests that cover it.
SHOWN: dict[str, tuple[str, ...]] = {
    # The cluster, managers, Raft
    "cluster: create": ("test_init", "test_a_cluster_begins_with_one_manager"),
    "cluster: addresses": ("test_init", "test_failed_join_reports_the_reason"),
    "cluster: live tuning": (
        "test_swarm_update",
        "test_settings_are_updated_and_the_rest_stays",
        "test_new_snapshot_interval_applies_once_set",
        "test_cluster_setting_limits_old_snapshots",
    ),
    "cluster: join": ("test_join", "test_a_node_joins_with_the_role_of_its_token_once"),
    "cluster: leave": ("test_leave", "test_manager_can_leave_only_with_force"),
    "raft: check quorum": ("test_a_leader_without_answers_steps_down_and_another_wins",),
    "raft: snapshots": ("test_snapshots_follow_the_cluster_interval",),
    "raft: size limits": ("test_oversized_request_gets_a_one_line_error",),
    "raft: followers ask the leader": ("test_follower_forwards_with_the_remaining_timeout",),
    "raft: wedge guard": ("test_a_frozen_leader_and_a_frozen_worker",),
    "raft: ids never come back": (
        "test_removed_or_mismatched_member_is_rejected",
        "test_manager_without_log_needs_new_raft_id",
    ),
    "managers: address change": (
        "test_moved_manager_is_found_by_the_others",
        "test_lost_manager_gets_new_address_if_reachable",
    ),
    "managers: promote and demote": (
        "test_promotion_sets_role_then_adds_vote_when_caught_up",
        "test_demotion_removes_vote_before_role",
        "test_the_last_manager_stays",
        "test_a_demotion_keeps_the_quorum",
        "test_leader_transfers_leadership_before_removal",
    ),
    "managers: lost quorum": (
        "test_force_new_cluster_recovers_from_lost_quorum",
        "test_lost_quorum_is_reported_and_tasks_keep_running",
    ),
    "managers: backup and restore": ("test_restore_creates_cluster_that_old_nodes_rejoin",),
    "managers: encrypted at rest": (
        "test_sealed_data_can_be_opened",
        "test_wrong_key_is_distinguished_from_damage",
    ),
    # Identity, tokens, certificates
    "join tokens": (
        "test_a_token_has_dockers_form",
        "test_a_generated_token_pins_its_root",
        "test_one_token_is_replaced",
    ),
    "node certificates": ("test_lifetimes_match_docker",),
    "what a certificate says": (
        "test_node_certificate_contains_identity_and_role",
        "test_roles_are_checked_at_every_method",
    ),
    "renewal": (
        "test_renewal_is_between_half_and_four_fifths_of_the_lifetime",
        "test_streams_survive_certificate_renewal",
    ),
    # Nodes, agents, dispatcher
    "nodes: ls, inspect, update, rm": (
        "test_node_ls",
        "test_node_inspect",
        "test_node_update",
        "test_node_rm",
        "test_ready_node_can_be_removed_only_with_force",
        "test_a_member_must_be_demoted_before_it_is_removed",
    ),
    "nodes: pause": ("test_paused_node_keeps_tasks_but_gets_no_new_ones",),
    "nodes: drain": ("test_drain_evicts_and_waits_for_the_old_task_to_stop",),
    "nodes: fewer resources than reserved": (
        "test_shrunken_node_keeps_only_tasks_that_fit",
        "test_task_is_evicted_if_its_named_resource_is_gone",
    ),
    "nodes: a changed label evicts at once": ("test_changed_label_evicts_immediately",),
    "nodes: down": ("test_tasks_of_a_down_node_are_replaced_immediately",),
    "nodes: come back": ("test_returning_node_stops_its_replaced_tasks",),
    "nodes: nothing moves with a new leader": (
        "test_new_leader_gives_every_node_a_full_timeout",
        "test_brief_silence_of_most_nodes_moves_no_task",
    ),
    "nodes: orphaned after a day": ("test_after_a_day_the_tasks_of_a_lost_node_are_orphaned",),
    "dispatcher: complete, then incremental": (
        "test_new_session_gets_info_then_all_assignments",
        "test_later_messages_contain_only_changes",
        "test_first_change_is_immediate_and_later_are_batched",
    ),
    "agent: keeps its tasks over a restart": (
        "test_a_restarted_agent_finds_its_tasks_again",
        "test_tasks_are_adopted_without_a_manager",
    ),
    "agent: reconnects": ("test_reconnect_backoff_grows_up_to_one_second",),
    # Tasks
    "tasks: states only grow": ("test_a_status_never_goes_back",),
    "tasks: removed once the agent confirms": (
        "test_removed_tasks_are_deleted_once_agent_confirms",
    ),
    "tasks: history": (
        "test_five_tasks_are_kept_per_slot_the_live_one_included",
        "test_lower_limit_applies_now_and_negative_keeps_all",
        "test_attempts_that_are_counted_are_kept",
    ),
    # Services
    "services: replicated": ("test_tasks_are_created_and_placed_in_one_proposal",),
    "services: global": ("test_existing_and_joining_nodes_each_get_a_task",),
    "services: replicated job": (
        "test_job_respects_concurrency_until_complete",
        "test_update_runs_the_job_again",
        "test_completed_task_is_not_rerun_under_restart_any",
    ),
    "services: global job": ("test_global_job_runs_once_on_current_and_new_nodes",),
    "services: mode and name stay": ("test_update_of_immutable_fields_is_rejected",),
    "services: restart": (
        "test_restart_condition_decides_whether_task_restarts",
        "test_a_failed_task_is_replaced_after_the_delay",
        "test_attempts_are_counted_per_slot_and_run_out",
        "test_attempts_outside_of_the_window_do_not_count",
        "test_new_revision_resets_the_attempt_counter",
        "test_new_leader_resumes_a_partly_elapsed_delay",
    ),
    "services: update": (
        "test_one_slot_at_a_time_stop_first",
        "test_parallelism_0_updates_all_slots_together",
        "test_the_delay_is_kept_between_slots",
        "test_start_first_keeps_the_old_one_until_the_new_one_runs",
        "test_a_failure_pauses_the_update",
        "test_more_failures_than_the_ratio_pause",
        "test_failure_action_continue_ignores_failures",
        "test_long_delay_extends_the_monitor_period",
        "test_a_new_leader_finishes_the_update",
    ),
    "services: only constraints changed": (
        "test_a_constraint_that_holds_everywhere_replaces_nothing",
        "test_only_tasks_whose_node_no_longer_matches_are_replaced",
    ),
    "services: rollback": (
        "test_rollback_ends_at_the_old_spec",
        "test_a_rollback_is_never_rolled_back",
        "test_manual_rollback_can_be_reversed",
    ),
    "services: what restarts tasks": (
        "test_only_the_task_spec_replaces_tasks",
        "test_scaling_keeps_the_tasks_and_an_image_replaces_them",
    ),
    "services: scale": (
        "test_scaling_down_takes_from_the_nodes_with_most_copies",
        "test_scaling_down_prefers_tasks_that_do_not_run",
    ),
    "services: wait": (
        "test_create_prints_the_id_and_waits",
        "test_create_detached_prints_only_the_id",
    ),
    "services: an older version is refused": (
        "test_an_update_of_an_older_version_is_refused",
        "test_update_is_retried_after_a_concurrent_change",
    ),
    "services: reservations and limits": (
        "test_reservations_are_respected_over_slices_and_services",
        "test_every_field_of_a_container_spec_reaches_the_container",
    ),
    "services: memory swap": (
        "test_swap_and_swappiness",
        "test_every_field_of_a_container_spec_reaches_the_container",
    ),
    "services: generic resources": (
        "test_named_generic_resources_are_assigned_and_released",
        "test_node_resources_are_parsed",
        "test_a_service_reserves_a_count",
        "test_task_receives_its_generic_resources",
    ),
    "services: health": (
        "test_a_task_with_a_health_check_runs_once_it_is_healthy",
        "test_an_unhealthy_task_is_stopped_and_fails",
    ),
    "services: stop signal and grace": (
        "test_stop_with_a_signal_and_kill",
        "test_grace_period_defaults_to_ten_seconds_only_if_unset",
    ),
    "services: caps, ulimits, sysctls, user, group, read-only, init, oom": (
        "test_every_field_of_a_container_spec_reaches_the_container",
    ),
    "services: mounts": (
        "test_mounts",
        "test_every_field_of_a_container_spec_reaches_the_container",
        "test_refusals_name_the_field",
    ),
    "services: placeholders": (
        "test_placeholders",
        "test_unknown_placeholders_are_refused_by_name",
    ),
    "services: a driver that can't says which field": (
        "test_unsupported_settings_are_rejected",
        "test_refusals_name_the_field_and_leave_nothing",
    ),
    "services: logs": ("test_logs", "test_followed_logs_continue_after_leader_is_killed"),
    "services: ls, ps, inspect": (
        "test_ls",
        "test_ps_shows_a_slots_history",
        "test_inspect_pretty",
    ),
    "services: why it waits": ("test_tasks_that_fit_are_placed_and_reason_stored_once",),
    # The scheduler
    "scheduler: filters in order, and what they say": (
        "test_ranking_matches_the_reference_scheduler",
        "test_explanations_match_docker_swarm",
    ),
    "scheduler: constraints": (
        "test_constraint_matches_node",
        "test_invalid_constraint_is_rejected",
    ),
    "scheduler: preferences": (
        "test_preferences_even_out_every_level_within_1",
        "test_nodes_without_the_label_are_a_branch_of_their_own",
    ),
    "scheduler: replicas per node": (
        "test_replicas_per_node_are_limited",
        "test_node_limit_holds_if_stopping_old_task_conflicts",
    ),
    "scheduler: rank": ("test_total_task_count_breaks_ties",),
    "scheduler: failing nodes last": ("test_failing_node_ranks_last_for_five_minutes",),
    "scheduler: platforms": ("test_platforms",),
    "scheduler: host ports": ("test_a_host_port_is_waited_for_node_by_node",),
    # Networks
    "cluster: data path, address pools": ("test_init_and_join_send_data_path_and_pools",),
    "networks: create, ls, inspect, rm, prune": ("test_docker_cli_manages_networks",),
    "networks: overlay, discovery, VIP": ("test_example_script_runs_and_cleans_up",),
    "networks: in stacks": (
        "test_stack_creates_only_own_networks_that_it_uses",
        "test_docker_cli_deploys_the_voting_app",
    ),
    # Ports, secrets, configs, stacks
    "ports: picked from 30000 to 32767": (
        "test_port_search_begins_at_start_and_wraps_around",
        "test_exhausted_port_range_is_an_error",
    ),
    "ports: a clash is refused": ("test_a_port_of_another_service_is_refused_with_its_name",),
    "ports: ingress on every node": ("test_connections_rotate_over_local_and_remote_tasks",),
    "secrets": (
        "test_sizes",
        "test_names_that_are_refused",
        "test_secret_in_use_cannot_be_removed",
        "test_a_secret_is_in_memory_for_its_tasks_and_nowhere_else",
    ),
    "managers: autolock": (
        "test_locked_manager_waits_for_the_unlock_key",
        "test_autolock_setting_applies_to_every_manager",
    ),
    "configs": ("test_targets_modes_and_owners", "test_templates"),
    "stacks": ("test_the_textbook_example", "test_stack_rm_removes_only_its_services_and_secrets"),
    "watch": ("test_watch_resumes_from_kept_revision_or_lists_again",),
}

# Maps each behaviour that differs here to a phrase in docs/reference/differences.md.
DIFFERENT: dict[str, str] = {
    "cluster: data path port": "| Traffic between nodes |",
    "raft: ticks": "| Electing a new leader |",
    "raft: a wedged leader hands over": "| A leader with a broken disk |",
    "CA rotation, external CA": "CA rotation",
    "nodes: heartbeat": "| A silent node is down after |",
    "nodes: unknown, disconnected": "| Status of a node |",
    "nodes: registration limit": "| A node that reconnects often |",
    "tasks: a replacement waits a minute at most": "| A task that takes over a minute to stop |",
    "services: isolation, credential spec": "`--isolation`",
    "nodes: what may not stay is rejected": "| A task that may no longer stay on its node",
    "networks: round robin": "| Choosing a task |",
    "networks: IPsec": "| `--opt encrypted` |",
    "networks: connect a running container": "| `network connect`, `disconnect` |",
    "ports: protocols": "You can publish TCP and UDP ports",
    "services: images pulled by oci": "| Pulling without Docker |",
    "stacks: one request each": "| `stack deploy` |",
    "secrets: removal": "| `secret rm`, `config rm` |",
    "logs: a node that is gone": "| `service logs` when a node is gone |",
}


@cache
def names_of_tests() -> frozenset[str]:
    files = [*TESTS.rglob("test_*.py"), *TESTS.glob("support/conformance/*.py")]
    text = "\n".join(file.read_text() for file in files)
    return frozenset(re.findall(r"^ *(?:async )?def (\w+)", text, re.MULTILINE))


@pytest.mark.parametrize("fact", list(SHOWN))
def test_each_fact_names_existing_tests(fact: str):
    assert set(SHOWN[fact]) <= names_of_tests()


@pytest.mark.parametrize("fact", list(DIFFERENT))
def test_each_difference_is_documented(fact: str):
    assert DIFFERENT[fact] in DIFFERENCES.read_text()
