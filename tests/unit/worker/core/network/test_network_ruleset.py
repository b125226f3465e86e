"""Tests for how `network doctor` reads a machine's firewall."""

import pytest

from swarm.worker.core.network.ruleset import find_forward_faults, suggest_opening


def format_ruleset(table, chain, hook, policy, rule):
    header = f"type filter hook {hook} priority filter; policy {policy};"
    return f"table {table} {{\n\tchain {chain} {{\n\t\t{header}\n\t\t{rule}\n\t}}\n}}\n"


@pytest.mark.parametrize(
    ("table", "chain", "policy", "rule", "program"),
    [
        ("ip filter", "INPUT", "drop", "counter jump ufw-before-input", "ufw"),
        ("ip filter", "INPUT", "accept", "udp dport 2378 counter drop", "iptables"),
        ("inet firewalld", "filter_INPUT", "accept", "reject", "firewall-cmd"),
        ("inet filter", "input", "drop", "tcp dport 22 accept", "nft"),
        ("inet filter", "input", "accept", "counter", ""),
        ("ip6 filter", "INPUT", "drop", "counter", ""),
        ("inet swarm_0123456789", "guard", "accept", "udp dport 2378 drop", ""),
    ],
)
def test_port_is_opened_with_the_firewalls_own_program(table, chain, policy, rule, program):
    ruleset = format_ruleset(table, chain, "input", policy, rule)
    assert suggest_opening(ruleset, 2378, ipv6=False).partition(" ")[0] == program


@pytest.mark.parametrize(
    ("policy", "rule", "count"),
    [
        ("drop", 'iifname "swarm1" accept', 1),
        ("accept", "counter reject", 1),
        ("drop", 'iifname "swarm0" accept', 0),
        ("drop", 'iifname "swarm*" accept', 0),
        ("accept", "ct state invalid drop", 0),
    ],
)
def test_forward_chain_is_a_fault_if_it_drops_by_default(policy, rule, count):
    ruleset = format_ruleset("inet filter", "forward", "forward", policy, rule)
    assert len(list(find_forward_faults(ruleset, "swarm0"))) == count
