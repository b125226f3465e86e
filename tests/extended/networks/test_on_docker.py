"""The gate's network tests again, on nodes that use Docker."""

from __future__ import annotations

from tests.support.conformance.networks import (  # noqa: F401
    test_all_names_answer_by_tcp_udp_and_ping,
    test_forged_packets_reach_no_task,
    test_internal_network_reaches_nothing_outside,
    test_only_tasks_that_share_a_network_reach_each_other,
    test_own_name_servers_are_asked_from_the_task,
    test_program_on_its_hostname_is_reached_on_all_networks,
    test_published_port_gives_internal_service_no_way_out,
    test_published_ports_balance_and_keep_client_address,
    test_route_through_a_task_never_leads_around_it,
    test_running_container_joins_and_leaves_a_network,
    test_stack_gets_its_own_service_on_a_shared_network,
)
from tests.support.networks.lab import Lab
from tests.support.networks.settings import runs_on

pytestmark = runs_on("docker")


def test_docker_shows_addresses_and_adds_no_gateway_bridge(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay front")
    lab.swarmctl("network create -d overlay --internal back")
    lab.create_service("web", "--network front --network back")
    (task,) = lab.wait_for_tasks("web", 1)

    template = "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}"
    shown = task.node.shell(f"docker inspect --format '{template}' {task.container_id}")
    assert sorted(shown.split()) == sorted(task.address_by_network.values())
    assert "docker_gwbridge" not in task.node.shell("docker network ls; ip link")
    assert task.ask(lab.outside.address).client == task.node.address
