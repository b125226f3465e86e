"""The remedies that `join` names after its test of the manager and of the addresses."""

from unittest.mock import AsyncMock, MagicMock

import pytest

from swarm import api
from swarm.model.cluster.features import FEATURE_LEVEL_MIN, PEER_LEVEL_MIN
from swarm.node import reachability
from swarm.node.addresses import Addresses
from swarm.node.errors import JoinError
from swarm.node.reachability import Candidate, check_reachability, explain_loss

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


@pytest.mark.parametrize(
    ("level", "advice"),
    [(FEATURE_LEVEL_MIN - 1, "from-an-older-release"), (PEER_LEVEL_MIN - 1, "cluster upgrade")],
)
async def test_node_joins_no_cluster_of_an_older_release(level, advice, monkeypatch) -> None:
    manager = AsyncMock()
    manager.PrepareJoin.return_value = api.PrepareJoinResponse(feature_level=level)
    monkeypatch.setattr(reachability, "join_channel", MagicMock())
    monkeypatch.setattr(reachability, "JoinStub", lambda _: manager)
    candidate = Candidate(Addresses("127.0.0.1", "192.0.2.1", 2377))
    with pytest.raises(JoinError, match=advice):
        await check_reachability(candidate, "192.0.2.2:2377", b"", "")
