"""Tests for the networks of a Compose file."""

import pytest

from swarm import api
from swarm.compose.errors import ComposeError
from swarm.model.stacks import STACK_LABEL


def read_stack(files, service="", networks=""):
    return files.stack(
        f"services:\n  web: {{image: a, {service}}}\nnetworks: {{{networks}}}\n", name="shop"
    )


@pytest.mark.parametrize(
    ("service", "networks", "joined", "created"),
    [
        ("", "unused: {}", ("shop_default", True, "web"), True),
        ("", "default: {internal: true}", ("shop_default", False, "web"), True),
        ("container_name: www", "", ("shop_default", True, "web", "www"), True),
        ("networks: {a: {aliases: [b, web]}}", "a: {}", ("shop_a", False, "web", "b"), True),
        ("networks: [a]", "a: {name: b, driver: bridge}", ("b", False, "web"), True),
        ("networks: [a]", "a: {external: true}", ("a", False, "web"), False),
        ("networks: [a]", "a: {external: {name: host}}", ("host", False), False),
        ("networks: [a]", "a: {external: true, name: host}", ("host", False), False),
        # Without `external`, the stack asks to create "host", which managers refuse.
        ("networks: [a]", "a: {name: host}", ("host", False), True),
        ("network_mode: none", "", ("none", False), False),
    ],
)
def test_stack_creates_only_own_networks_that_it_uses(files, service, networks, joined, created):
    stack = read_stack(files, service, networks)
    (reference,) = stack.services[0].task.networks
    assert (reference.network_id, reference.implicit, *reference.aliases) == joined
    assert [spec.annotations.name for spec in stack.networks] == ([joined[0]] if created else [])
    assert stack.notes == []


def test_network_keys_reach_the_spec(files):
    keys = "internal: true, attachable: true, labels: [a=b], driver_opts: {encrypted: ''}"
    subnets = "{subnet: 'fd00::/64'}, {subnet: 10.9.0.0/24, gateway: 10.9.0.9}"
    stack = read_stack(files, networks=f"default: {{{keys}, ipam: {{config: [{subnets}]}}}}")
    assert stack.networks == [
        api.NetworkSpec(
            annotations={"name": "shop_default", "labels": {"a": "b", STACK_LABEL: "shop"}},
            subnet="10.9.0.0/24",
            gateway="10.9.0.9",
            internal=True,
            attachable=True,
            encrypted=True,
            options={"encrypted": ""},
        )
    ]
    (note,) = stack.notes
    assert "config[0].subnet is ignored" in str(note)


def test_fixed_address_reaches_the_spec(files):
    stack = read_stack(files, "networks: {a: {ipv4_address: 10.9.0.5}}", "a: {}")
    assert (stack.services[0].task.networks[0].fixed_address, stack.notes) == ("10.9.0.5", [])


def test_network_mode_with_networks_is_refused(files):
    with pytest.raises(ComposeError, match="network_mode can't be used together with networks"):
        read_stack(files, "network_mode: host, networks: [default]")
