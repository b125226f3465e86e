"""Starts a copy of a node's disk on other hardware."""

from __future__ import annotations

import random

from simulator.invariants.clones import ONE_MACHINE
from simulator.violation import Violation
from simulator.world import control
from simulator.world.agent_host import AgentStream
from simulator.world.cluster import Cluster
from swarm import api
from swarm.model.messages import copy_with
from swarm.model.nodes import clones
from swarm.model.nodes.clones import Hardware

_IPS = ("10.0.2.15", "192.168.56.2")
_ORIGINAL = Hardware("uuid", ("nat card", "lan card"), clones.keep_exclusive_ips(_IPS, _IPS[1]))
# A hypervisor may copy the firmware's id, some cards, or their IPs. A card may also appear late.
_COPIES = (
    Hardware("uuid", ("new card",), _IPS[1:]),
    Hardware("new uuid", ("nat card",), _IPS[:1]),
    Hardware("uuid"),
)


class _FormerStream(AgentStream):
    """The session of a machine on which the node has run before."""

    is_known_as_former = False

    def to_agent(self, message: api.ManagerMessage) -> None:
        if self.is_known_as_former:
            raise Violation(ONE_MACHINE, f"a former machine gets {message.WhichOneof('kind')}")

    def _tell_agent(self, event: object) -> None:
        pass  # The events of this session must not reach the agent on the present machine.


def clone_machine(cluster: Cluster, rng: random.Random) -> control.Steps:
    """Boot a clone, and let a user resume the node there. The original then connects again."""
    machine = cluster.pick_machine(rng)
    if clones.is_same_machine(_ORIGINAL, hardware := rng.choice(_COPIES)):
        raise Violation(ONE_MACHINE, f"a clone of {machine.name} starts on {hardware}")
    former = machine.description
    machine.description = copy_with(former, resumed_at_ns=cluster.new_number())
    cluster.note(machine.name, "is resumed on a clone")
    machine.agent.crash()
    machine.start_agent()
    yield rng.choice((0.01, 0.1, 2.0))
    if (host := cluster.pick_manager(rng)) is None:
        return False
    stream = _FormerStream(machine.agent, 0, host, f"former.{cluster.new_number()}")
    stored = host.store.node(machine.name) or api.Node()
    stream.is_known_as_former = stored.description.resumed_at_ns > former.resumed_at_ns
    stream.open()
    stream.to_manager(api.AgentMessage(hello=api.SessionHello(description=former)))
    yield rng.uniform(0.1, 2.0)
    stream.agent_gone()
    return True
