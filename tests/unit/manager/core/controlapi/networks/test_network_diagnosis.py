"""Tests for how `network doctor` decides which node to blame."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.networks.network_diagnosis import list_conflicts, list_faults


def build_node(name, state=api.NODE_STATE_READY, address="192.0.2.1", lacks=""):
    description = {"hostname": name, "data_path": {"address": address, "lacks": lacks}}
    return api.Node(id=name, status={"state": state}, description=description)


def blame_nodes(peers_by_node, firewalls="", focus="abcd"):
    """Return which of the nodes a to d are blamed if each fails to reach the given peers."""
    reports = {name: api.ExamineNetworkResponse() for name in "abcd"}
    for name, peers in peers_by_node.items():
        fault = api.NetworkFault(command="open" if name in firewalls else "")
        reports[name].failures.add(node_ids=list(peers), fault=fault)
    faults = list_faults([build_node(name) for name in reports], reports, set(focus))
    return "".join(fault.hostname for fault in faults)


@pytest.mark.parametrize(
    ("peers_by_node", "firewalls", "blamed"),
    [
        ({"a": "b", "b": "acd", "c": "b", "d": "b"}, "a", "b"),
        ({"a": "bcd", "b": "acd", "c": "ab", "d": "ab"}, "", "ab"),
        ({"a": "b", "b": "a"}, "b", "b"),
        ({"a": "b", "b": "a"}, "ab", "ab"),
        ({"a": "b"}, "", "a"),
        ({"a": "z"}, "", ""),
    ],
)
def test_failed_path_is_blamed_on_its_more_suspect_end(peers_by_node, firewalls, blamed):
    assert blame_nodes(peers_by_node, firewalls) == blamed


def test_focus_keeps_only_the_paths_of_its_nodes():
    assert blame_nodes({"a": "b", "b": "a"}, "b", focus="a") == "b"
    assert blame_nodes({"a": "b", "b": "a"}, "b", focus="b") == "b"
    assert blame_nodes({"a": "b", "b": "a"}, "b", focus="c") == ""


def test_node_without_a_report_never_counts_as_healthy():
    nodes = [
        build_node("a", api.NODE_STATE_DOWN),
        build_node("b", lacks="no VXLAN"),
        build_node("c"),
        build_node("d", api.NODE_STATE_RESTARTING),
        build_node("ignored", address="2001:db8::1"),
    ]
    down, lacking, silent, restarting = (f.problem for f in list_faults(nodes, {}, set("abcd")))
    assert "is restarting" in restarting
    assert "is down" in down
    assert "no VXLAN" in lacking
    assert "didn't answer" in silent


@pytest.mark.parametrize(("usual", "odd"), [("192.0.2.1", "fd00::1"), ("fd00::1", "192.0.2.1")])
def test_only_node_of_its_address_family_is_a_fault(usual, odd):
    nodes = [build_node(name, address=odd if name == "b" else usual) for name in "abc"]
    (fault,) = list_faults(nodes, dict.fromkeys("abc", api.ExamineNetworkResponse()), set("abc"))
    assert fault.hostname == "b"


def test_node_cannot_forge_the_line_of_another():
    report = api.ExamineNetworkResponse(faults=[{"hostname": "b", "problem": "x\nb: y"}])
    (fault,) = list_faults([build_node("a")], {"a": report}, {"a"})
    assert (fault.hostname, fault.problem) == ("a", "xb: y")


def test_port_fault_needs_a_live_node_and_a_chosen_service():
    nodes = [build_node("a"), build_node("b", api.NODE_STATE_DOWN)]
    for node in nodes:
        node.description.port_faults.add(service_id="s1")
        node.description.port_faults.add(service_id="s2")
    (fault,) = list_conflicts(nodes, [], {"s1": "web"})
    assert (fault.hostname, "Service web can't be reached" in fault.problem) == ("a", True)
