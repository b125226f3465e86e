"""The images that a machine pulls from a registry, or copies from a peer once that refuses."""

from __future__ import annotations

from copy import deepcopy
from typing import TYPE_CHECKING

from swarm import api
from swarm.manager.core.dispatcher.image_peers import find_pull_peers, may_copy_pulled
from swarm.model.images.reference import image_key
from swarm.worker.core import events

if TYPE_CHECKING:
    from simulator.world.machine import Machine

_FETCH_S = 0.5


class Images:
    """The images on one machine's disk. They are all tags, so only a manager's copy counts."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self.stored: set[str] = set()
        # The references that the managers have told the running agent to keep.
        self.duties: set[str] = set()

    def keep(self, duties: api.ImageDuties) -> None:
        self.duties = set(duties.for_services)
        if self._machine.cluster.scenario.has_images:
            self._machine.agent.call_later(_FETCH_S, self._fetch_duties)

    def _fetch_duties(self) -> None:
        machine = self._machine
        held = [reference for reference in sorted(self.duties) if self.fetch(reference)]
        if len(held) < len(self.duties):
            machine.agent.call_later(_FETCH_S, self._fetch_duties)
        kept = [api.KeptImage(key=image_key(reference), is_served=True) for reference in held]
        if kept != list(machine.description.images.kept):
            machine.description = deepcopy(machine.description)
            machine.description.images.ClearField("kept")
            machine.description.images.kept.extend(kept)
            machine.agent.submit(events.Described(machine.description))

    def fetch(self, reference: str) -> bool:
        """Get an image, and return True if the machine now has it."""
        if not self._machine.cluster.is_registry_down or self._is_on_peer(reference):
            self.stored.add(reference)
        return reference in self.stored

    def _is_on_peer(self, reference: str) -> bool:
        cluster, name = self._machine.cluster, self._machine.name
        leader = cluster.leader()
        if leader is None or not may_copy_pulled(leader.store, name, reference):
            return False
        peers = (
            cluster.machine_of(p.node_id) for p in find_pull_peers(leader.store, name, reference)
        )
        return any(peer.powered and reference in peer.images.stored for peer in peers)

    def prune(self) -> None:
        """Delete the images that the node doesn't keep. Running containers don't notice."""
        self.stored &= self.duties
