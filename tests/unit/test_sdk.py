"""`swarm.sdk` keeps each name that we have promised, and its page shows exactly these."""

import re

from swarm import sdk
from tests.support.pages import DOCS

PAGE = (DOCS / "reference" / "python.md").read_text()
# Users' scripts import these. Add names, but never remove one.
PROMISED = """
    AmbiguousError Client DeployOptions InUseError NotFoundError Observer OutdatedError RefusedError
    SwarmError api await_end await_lost back_up_stack build_image change_service check_succeeded
    connect_container create_volume deploy_stack describe_release describe_revision diff_specs
    disconnect_container find_container find_differences find_generation find_networks follow_logs
    get_container inspect_network kill_task list_containers list_images list_lost list_volumes
    load_lines load_stack log_options matcher pin_images plan_change plan_data_rollback plan_stack
    plan_to_json prune_containers prune_images prune_networks prune_volumes read_verdict
    remove_generation remove_volumes scale_to services_of start_container stop_container
    stop_options stop_service system_info wait_for_data_rollback wait_for_deployment
    wait_for_removal wait_for_restart wait_for_service wait_for_services wait_for_stack
    wait_for_transfers watch_container
"""


def test_module_has_exactly_the_promised_names() -> None:
    assert sorted(sdk.__all__) == PROMISED.split()
    assert [name for name in vars(sdk) if name[0] != "_" and name not in sdk.__all__] == []


def test_page_shows_exactly_the_names_of_the_module() -> None:
    rows = re.findall(r"^\| (?!`client\.).*", PAGE, re.MULTILINE)
    assert {name for row in rows for name in re.findall(r"`(\w+)`", row)} == set(sdk.__all__)


def test_page_names_no_other_module() -> None:
    assert set(re.findall(r"\bswarm(?:\.\w+)+|(?<=from )swarm\b(?!\.)", PAGE)) == {"swarm.sdk"}


def test_client_has_each_method_of_the_page() -> None:
    rows = re.findall(r"^\| (`client\..*) \| (.*) \|$", PAGE, re.MULTILINE)
    assert rows
    for attributes, methods in rows:
        for attribute in re.findall(r"client\.(\w+)", attributes):
            calls = getattr(sdk.Client([]), attribute)
            assert [one for one in re.findall(r"\w+", methods) if not hasattr(calls, one)] == []
