"""The commands that `nft` gets. tests/integration/networks/test_router.py runs them in a kernel."""

import pytest

from swarm import api
from swarm.worker.core.network import rules
from swarm.worker.core.network.facts import Chain, Element, Step

EACH_OTHER, OUTSIDE = "ip daddr 10.0.1.0/24 accept", 'oifname "up" accept'


@pytest.mark.parametrize(
    ("flags", "accepted"),
    [
        ({}, [EACH_OTHER, OUTSIDE]),
        ({"internal": True}, [EACH_OTHER]),
        ({"ingress": True}, [OUTSIDE]),
    ],
)
def test_network_rejects_all_that_its_kind_does_not_allow(flags, accepted) -> None:
    name = rules.name_network_chain(api.Network(subnet="10.0.1.0/24", spec=flags))
    script = rules.format_step(Step(added=(Chain(name),)), "T")
    *first, last = script.split(f"\nadd rule T {name} ")
    assert [rule for rule in first if rule.endswith("accept")] == accepted
    assert last.startswith("reject")


@pytest.mark.parametrize(("flags", "accepted"), [({}, [EACH_OTHER]), ({"ingress": True}, [])])
def test_sealed_network_has_no_way_out(flags, accepted) -> None:
    name = rules.name_network_chain(api.Network(subnet="10.0.1.0/24", spec=flags, sealed=True))
    assert [rule for rule in rules.chain_rules(name) if rule.endswith("accept")] == accepted


def test_step_deletes_by_key_and_adds_with_values() -> None:
    old, new = (Element("vips", ("10.0.1.2",), (f"goto of_{count}",)) for count in (1, 2))
    step = Step((old, Chain("of_1")), (new, Element("own", ("t-1", "10.0.1.3"))))
    assert rules.format_step(step, "T").splitlines() == [
        "delete element T vips { 10.0.1.2 }",
        "add element T vips { 10.0.1.2 : goto of_2 }",
        'add element T own { "t-1" . 10.0.1.3 }',
        "flush chain T of_1",
        "delete chain T of_1",
    ]


@pytest.mark.parametrize(
    ("address", "port", "published_on"),
    [
        ("", 2377, "fib daddr type local"),
        ("10.0.0.5", 0, "ip daddr 10.0.0.5"),
    ],
)
def test_host_publishes_on_its_address_and_spares_tunnels(address, port, published_on) -> None:
    text = rules.format_host_rules(
        "a",
        device="swarm0",
        host_address="198.18.0.2",
        router_address="198.18.0.3",
        listen_address=address,
        tunnel_port=port,
        can_match_sockets=True,
        can_set_timeouts=True,
    )
    assert f"@published {published_on} dnat" in text
    assert f"udp dport {port} return" in text
