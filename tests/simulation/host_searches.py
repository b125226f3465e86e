"""Search settings for the planted bugs in host access and in ports on one address."""

from __future__ import annotations

from simulation.network_searches import CONVERGES
from simulation.search import Search

ACCESS = ("host_access",)
ROUTED = ("host_access", "networks")

HOST_SEARCHES = {
    "host-access-ignored": Search(
        ACCESS, 10, ("a task goes only to a node that allows its host access",)
    ),
    "agent-trusts-manager": Search(
        ACCESS, 20, ("an agent gives only the host access that it allows",)
    ),
    "revoked-access-stays": Search(ACCESS, 20, CONVERGES, at=2),
    "port-address-given-twice": Search(ACCESS, 10, ("a port has one owner on each address",)),
    "port-on-every-address": Search(ROUTED, 20, CONVERGES, at=2),
    "shared-port-mixed": Search(ROUTED, 40, CONVERGES, at=9),
}
