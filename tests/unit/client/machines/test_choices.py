"""Which machines become nodes, with which addresses, and how they are upgraded."""

from __future__ import annotations

from dataclasses import replace

import pytest

from swarm import api
from swarm.client import SwarmError
from swarm.client.endpoints import parse_endpoints, parse_ssh_address
from swarm.client.machines import admission, upgrades
from swarm.client.machines.addresses import check_address_flag, choose_addresses
from swarm.client.machines.survey import Survey, parse_survey

GOOD = ("kernel=Linux", "python=yes", "time=0", "free_kib=9000000", "hostname=n1", "identity=a")


def survey(*lines: str) -> Survey:
    return parse_survey([*GOOD, *lines], now_s=0)


def choose(*addresses: str, wanted: str = "", known: tuple[str, ...] = ()) -> list[str]:
    """Choose for two machines. "N" in an address stands for the machine's number."""
    route = "route=ens10 0000090A 0000FFFF"  # 10.9.0.0/16
    surveys = [survey(route, *(f"address={a}".replace("N", n) for a in addresses)) for n in "12"]
    return choose_addresses([replace(one, advertise_addr=wanted) for one in surveys], known)


@pytest.mark.parametrize(
    ("addresses", "chosen"),
    [
        (["5.5.5.N/24 eth0", "10.0.0.N/24 eth1"], "10.0.0.2"),
        (["5.5.5.N/24 eth0", "172.17.0.N/16 docker0"], "5.5.5.2"),
        (["10.0.2.15/24 eth0", "192.168.56.N/24 eth1"], "192.168.56.2"),
        (["5.5.5.N/32 eth0", "10.9.0.N/32 ens10"], "10.9.0.2"),
        (["5.5.5.N/24 eth0", "10.0.N.5/24 eth1"], "5.5.5.2"),
        (["10.0.N.5/24 eth0", "2a01::N/64 eth0"], "10.0.2.5"),
        (["2a01::N/64 eth0"], "2a01::2"),
        # DigitalOcean has an anchor address on eth0. The private network may be shared or not.
        (["5.5.5.N/20 eth0", "10.19.0.N/16 eth0", "10.114.0.N/20 eth1"], "10.114.0.2"),
        (["10.19.0.N/16 eth0", "5.5.5.N/20 eth0", "10.11N.0.2/20 eth1"], "5.5.5.2"),
        (["5.5.5.N/20 eth0", "10.19.0.N/16 eth0"], "5.5.5.2"),
        # A floating address can come first. Hetzner's own address is a /32 too.
        (["10.9.9.N/32 ens10", "10.9.0.N/16 ens10"], "10.9.0.2"),
        (["6.6.6.N/32 eth0", "5.5.5.N/32 eth0 dynamic"], "5.5.5.2"),
        # AWS has a public IPv6 address next to the private one.
        (["172.31.0.N/20 ens5", "2a05::N/128 ens5", "172.18.0.N/16 br-0123456789ab"], "172.31.0.2"),
    ],
)
def test_machines_get_the_most_private_common_network(addresses: list[str], chosen: str) -> None:
    assert choose(*addresses)[1] == chosen


def test_two_shared_networks_need_a_flag_or_a_cluster() -> None:
    both = ("10.0.0.N/24 eth0", "10.1.0.N/24 eth1")
    with pytest.raises(SwarmError, match=r"--advertise-addr INTERFACE.\n.*10.1.0.1/24 on eth1"):
        choose(*both)
    assert choose(*both, wanted="eth1") == ["10.1.0.1", "10.1.0.2"]
    assert choose(*both, known=("10.1.0.9",)) == ["10.1.0.1", "10.1.0.2"]


def test_new_node_of_a_public_cluster_gets_a_public_address() -> None:
    assert choose("5.5.5.N/24 eth0", "10.0.0.N/24 eth1", known=("6.6.6.6",))[0] == "5.5.5.1"


def test_new_node_follows_a_cluster_onto_its_public_card() -> None:
    assert choose("5.5.5.N/24 eth0", "10.0.0.N/24 eth0", known=("10.0.0.9",))[0] == "10.0.0.1"


def test_floating_address_does_not_hide_a_private_network() -> None:
    first = survey("address=10.0.0.1/24 eth0", "address=5.5.5.5/32 eth0")
    second = survey("address=10.0.0.2/24 eth0")
    assert choose_addresses([first, second], ()) == ["10.0.0.1", "10.0.0.2"]


def test_machine_without_ip_has_interfaces_from_its_routes() -> None:
    assert choose("5.5.5.N", "10.9.0.N", wanted="ens10") == ["10.9.0.1", "10.9.0.2"]


def test_machine_that_listens_on_one_network_chooses_it() -> None:
    first = survey("address=10.0.0.1/24 eth0", "address=10.1.0.1/24 eth1", "listen_addr=eth1:5000")
    second = survey("address=10.0.0.2/24 eth0", "address=10.1.0.2/24 eth1")
    assert choose_addresses([first, second], ()) == ["10.1.0.1", "10.1.0.2"]


def test_missing_interface_is_refused() -> None:
    with pytest.raises(SwarmError, match="no address on wg0"):
        choose("10.0.0.N/24 eth0", wanted="wg0")


@pytest.mark.parametrize(("value", "said"), [("eth0:65534", "port"), ("5.5.5.5", "interface")])
def test_flag_that_cannot_fit_two_machines_is_refused(value: str, said: str) -> None:
    check_address_flag("--listen-addr", "0.0.0.0:5000", 2)
    with pytest.raises(SwarmError, match=said):
        check_address_flag("--listen-addr", value, 2)


def test_cluster_has_one_manager_or_three() -> None:
    assert [admission.choose_roles(n).count("manager") for n in (1, 2, 3, 6)] == [1, 1, 3, 3]


@pytest.mark.parametrize(("managers", "warnings"), [(1, 0), (2, 1), (3, 0)])
def test_only_two_managers_get_a_warning(managers, warnings):
    roles = [api.NODE_ROLE_MANAGER] * managers + [api.NODE_ROLE_WORKER]
    nodes = [api.NodeView(node={"spec": {"role": role}}) for role in roles]
    assert len(list(admission.warn_of_two_managers(nodes))) == warnings


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("kernel=FreeBSD", "needs Linux"),
        ("python=", "no usable Python"),
        ("free_kib=1024", "Only 1MiB"),
        ("time=-7200", "2 hours behind"),
        ("tcp=00000000:0949", "TCP port 2377. Stop it, or choose other ports with --listen-addr"),
    ],
)
def test_unfit_machine_gets_one_reason(line: str, said: str) -> None:
    [problem] = admission.check_newcomer(
        survey(line), admission.list_tcp_ports("manager", 2377), []
    )
    assert said in problem


def test_hostname_is_taken_unless_its_join_broke_off() -> None:
    row = node("n1").node
    assert not list(admission.check_newcomer(survey(), [], [row]))
    row.description.engine.runtime = "oci"
    assert "already has a node" in next(admission.check_newcomer(survey(), [], [row]))


def test_clone_is_admitted_only_while_its_original_is_ready() -> None:
    row, clone = api.Node(id="abc"), survey("original_id=abc")
    row.status.state = api.NODE_STATE_READY
    assert not list(admission.check_newcomer(clone, [], [row]))
    row.status.state = api.NODE_STATE_RESTARTING
    [problem] = admission.check_newcomer(clone, [], [row])
    assert "swarmctl swarm resume" in problem


def test_one_machine_or_hostname_twice_is_refused() -> None:
    same, namesake = admission.find_twins({"a": survey(), "b": survey(), "c": survey("identity=c")})
    assert same.startswith("a and b are the same machine")
    assert namesake.startswith("a and c both have the hostname n1")


@pytest.mark.parametrize("line", ["time=", "address=x", "route=eth0 00", "tcp=zz"])
def test_damaged_survey_is_an_error(line: str) -> None:
    with pytest.raises(SwarmError, match="Can't read"):
        survey(line)


@pytest.mark.parametrize(
    "text", ["-oX=y", "-l@n1", "a@-n1", "n1;id", "$(id)@n1", "a:secret@n1", ""]
)
def test_address_that_ssh_could_misread_is_refused(text: str) -> None:
    with pytest.raises(SwarmError, match="write ssh://") as error:
        parse_ssh_address(f"ssh://{text}")
    assert "secret" not in error.value.message


def test_tunnel_leads_to_the_managers_port_unless_named() -> None:
    plain, full = parse_endpoints(["ssh://n1,ssh://anna@[::1]:22/10.0.0.1:5001"])
    assert (plain.target, full.target) == ("127.0.0.1:2378", "10.0.0.1:5001")
    assert full.ssh.to_arguments() == ["-lanna", "-p22", "--", "::1"]


def node(
    name: str, role: str = "worker", *, up: bool = True, version: str = "1.2.0"
) -> api.NodeView:
    view = api.NodeView()
    view.node.description.hostname, view.node.description.engine.engine_version = name, version
    view.node.status.state = api.NODE_STATE_READY if up else api.NODE_STATE_DOWN
    view.node.spec.role = api.NODE_ROLE_WORKER if role == "worker" else api.NODE_ROLE_MANAGER
    if role != "worker":
        view.manager.leader = role == "leader"
        view.manager.reachability = api.REACHABILITY_REACHABLE
    return view


@pytest.mark.parametrize(
    ("new", "said"),
    [("0.9.1+gab", ""), ("0.10.3", ""), ("1.0.0", ""), ("0.9.0", "downgrade"), ("0.11.0", "skip")],
)
def test_upgrade_goes_at_most_one_release_ahead(new: str, said: str) -> None:
    problem = "".join(upgrades.check_versions("0.9.1", new))
    assert said in problem if said else not problem


def test_upgrade_refuses_a_release_from_before_the_promise() -> None:
    (problem,) = upgrades.check_versions("0.0.1+gab", "0.4.0")
    assert "from-an-older-release.md" in problem
    assert not list(upgrades.check_versions("0.4.0.dev0+gab", "0.4.0"))


def test_node_with_an_old_python_is_upgraded_to_its_version() -> None:
    view = node("a")
    assert not upgrades.is_outdated(view, "1.2.0")
    view.node.description.conditions.add(kind=api.CONDITION_KIND_PYTHON)
    assert upgrades.is_outdated(view, "1.2.0")


@pytest.mark.parametrize(
    ("versions", "is_up", "is_resumed"),
    [("1 1", True, False), ("2 1", True, True), ("2 1", False, False), ("2 2", True, False)],
)
def test_upgrade_resumes_if_a_node_runs_its_version(versions, is_up, is_resumed) -> None:
    first, second = versions.split()
    nodes = [node("a", up=is_up, version=first), node("b", version=second)]
    assert upgrades.is_resumed(nodes, "2") == is_resumed


def test_order_is_repairs_followers_leader_workers() -> None:
    nodes = [node("a"), node("b", "leader"), node("c", "follower"), node("d", "follower", up=False)]
    assert "".join(map(upgrades.name_of, upgrades.sort_nodes(nodes))) == "dcba"


@pytest.mark.parametrize(
    ("installed", "reported", "leaders", "is_repaired"),
    [
        ("1.2.0", "1.2.0", "1.2.0", False),
        ("1.2.0", "1.2.0", "1.3.1", False),
        ("1.3.0", "1.2.0", "1.3.0", True),
        ("1.3.0", "1.3.0", "1.2.0", True),
        ("1.3.1", "1.3.1", "1.3.1+gab", True),
    ],
)
def test_only_a_node_that_an_upgrade_broke_is_repaired(
    installed: str, reported: str, leaders: str, is_repaired: bool
) -> None:
    nodes = [node("a", up=False, version=reported), node("b", "leader", version=leaders)]
    assert upgrades.is_half_upgraded(nodes[0], installed, nodes, "1.3.1") == is_repaired


def test_lost_manager_and_running_move_hold_up_an_upgrade() -> None:
    nodes = [node("a", up=False), node("b", "follower", up=False)]
    transfers = [
        api.Transfer(kind=kind, phase=api.TRANSFER_PHASE_STOPPING, owner={"name": "db"})
        for kind in (api.TRANSFER_KIND_BACKUP, api.TRANSFER_KIND_MOVE)
    ]
    manager, move = upgrades.find_unmet_preconditions(nodes, transfers)
    assert manager.startswith("b: This manager is down")
    assert move.startswith("The move of service db hasn't ended")


def tasks(*states: str) -> list[api.Task]:
    fields = {"service_name": "web", "desired_state": api.TASK_STATE_RUNNING}
    statuses = enumerate(({"state": f"TASK_STATE_{state}"} for state in states), 1)
    return [api.Task(id=str(n), slot=n, status=status, **fields) for n, status in statuses]


def test_upgrade_waits_only_for_replicas_that_ran_before() -> None:
    before = tasks("RUNNING", "RUNNING", "STARTING", "RUNNING")
    assert upgrades.list_missing_tasks(before, tasks("RUNNING", "STARTING", "STARTING")) == [
        "web.2"
    ]


def test_only_a_steady_replicas_failure_stops_an_upgrade() -> None:
    before = tasks("FAILED") + tasks("RUNNING", "RUNNING", "RUNNING")
    assert upgrades.list_broken_tasks(before, tasks("FAILED", "FAILED", "SHUTDOWN")) == ["web.2"]
