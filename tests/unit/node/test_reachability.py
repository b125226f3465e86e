"""The remedy that `join` names, depending on which probes have arrived."""

import pytest

from swarm import api
from swarm.node.reachability import explain_loss

PRIVATE = api.JoinProbe(host="192.168.1.5", port=2382)
PRIVATE_UDP = api.JoinProbe(host="192.168.1.5", port=2378, is_udp=True)
PUBLIC = api.JoinProbe(host="203.0.113.7", port=2382)


@pytest.mark.parametrize(
    ("lost", "arrived", "remedy"),
    [
        ([PRIVATE, PRIVATE_UDP], [PUBLIC], "so join with `--advertise-addr 203.0.113.7`"),
        ([PRIVATE_UDP], [PUBLIC], "so join with `--data-path-addr 203.0.113.7`"),
        ([PRIVATE_UDP], [PRIVATE, PUBLIC], "Open UDP port 2378 in"),
        ([PUBLIC], [], "Open TCP port 2382 in"),
        ([PRIVATE], [], "VPN"),
    ],
)
def test_lost_probe_names_its_remedy(lost, arrived, remedy: str) -> None:
    assert remedy in explain_loss(api.PrepareJoinResponse(caller_host=PUBLIC.host), lost, arrived)
