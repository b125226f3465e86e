"""Tests for the networks of a Compose file."""

import random

import pytest

from swarm import api
from swarm.compose.errors import ComposeError
from swarm.manager.core.controlapi.stacks.stack import deploy
from swarm.manager.core.store import RandomIds, Store
from swarm.model.limits import AUX_ADDRESSES_MAX
from swarm.model.stacks.stacks import STACK_LABEL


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
        ("networks: {a: {aliases: [b, web]}}", "a: {}", ("shop_a", False, "web", "b", "web"), True),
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
            options={"encrypted": ""},
        )
    ]
    (note,) = stack.notes
    assert "only IPv4" in note.text


def test_fixed_address_reaches_the_spec(files):
    stack = read_stack(files, "networks: {a: {ipv4_address: 10.9.0.5}}", "a: {}")
    assert (stack.services[0].task.networks[0].fixed_address, stack.notes) == ("10.9.0.5", [])


def assert_managers_accept(stack):
    request = api.DeployStackRequest(name="shop", services=stack.services, networks=stack.networks)
    deploy(Store(), request, RandomIds(random.Random(1).getrandbits), 0, "")


MOST_AUX_ADDRESSES = {f"h{n}": f"10.9.0.{100 + n}" for n in range(AUX_ADDRESSES_MAX)}


@pytest.mark.parametrize(
    ("keys", "ip_range", "aux_addresses", "is_noted"),
    [
        ("ip_range: 10.9.0.128/25", "10.9.0.128/25", {}, False),
        ("ip_range: 10.9.0.129/30", "10.9.0.128/30", {}, False),
        ("ip_range: 10.9.0.128/31", "", {}, True),
        ("ip_range: 10.8.0.0/25", "", {}, True),
        ("aux_addresses: {nas: 10.9.0.7}", "", {"nas": "10.9.0.7"}, False),
        ("aux_addresses: {nas: 10.9.0.7, far: 10.8.0.7}", "", {"nas": "10.9.0.7"}, True),
        ("aux_addresses: {my nas: 10.9.0.7}", "", {}, True),
        ("aux_addresses: {web: 10.9.0.5}", "", {}, True),
        pytest.param(
            f"aux_addresses: {MOST_AUX_ADDRESSES | {'nas': '10.9.0.7'}}",
            "",
            MOST_AUX_ADDRESSES,
            True,
            id="too many",
        ),
    ],
)
def test_ipam_is_used_unless_managers_refuse_it(files, keys, ip_range, aux_addresses, is_noted):
    network = f"a: {{ipam: {{config: [{{subnet: 10.9.0.0/24, {keys}}}]}}}}"
    stack = read_stack(files, "networks: {a: {ipv4_address: 10.9.0.5}}", network)
    (spec,) = stack.networks
    assert (spec.ip_range, spec.aux_addresses) == (ip_range, aux_addresses)
    assert len(stack.notes) == is_noted
    assert_managers_accept(stack)


def test_driver_options_of_docker_become_a_note(files):
    options = "{speed: 1, com.docker.network.endpoint.ifname: lan}"
    stack = read_stack(files, f"networks: {{a: {{driver_opts: {options}}}}}", "a: {}")
    assert stack.services[0].task.networks[0].driver_options == {"speed": "1"}
    (note,) = stack.notes
    assert note.item == "com.docker.network.endpoint.ifname"
    assert_managers_accept(stack)


@pytest.mark.parametrize(("address", "notes"), [("{ipv4_address: 10.9.0.5}", 1), ("{}", 0)])
def test_host_mode_gets_a_note_about_fixed_addresses(files, address, notes):
    stack = files.stack(f"""
        services:
          db: {{image: x, networks: {{default: {address}}}}}
          firewall: {{image: x, network_mode: host}}
        """)
    assert sum("can't reach the fixed addresses" in note.text for note in stack.notes) == notes


def test_network_mode_with_networks_is_refused(files):
    with pytest.raises(ComposeError, match="network_mode can't be used together with networks"):
        read_stack(files, "network_mode: host, networks: [default]")
