"""Checks that a rotation of the root cuts no node off, and gives a thief no new key."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Sequence

from simulator.violation import Violation
from simulator.world.ca import FIRST_ROOT, can_verify
from simulator.world.machine import Machine
from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core.store import StoreChange, View
from swarm.model.cluster.ca import is_rotating, trusted_roots

REACHABLE = "every ready node can reach the managers during a rotation"
KEPT_FROM_THIEF = "no removed manager's disk holds the new key"
# Each key is unique, and can be found in the bytes of a log entry.
_KEY_PATTERN = rb"<root key \d+>"


class CaInvariants:
    def __init__(self, machine_of: Callable[[str], Machine]) -> None:
        self._machine_of = machine_of
        self.trusted = [FIRST_ROOT]
        # The store versions at which the latest rotation, and the latest one that has ended, began.
        self._began_at = self._ended_began_at = 0
        self._held_by_node: dict[str, set[bytes]] = defaultdict(set)
        self._forbidden_by_node: dict[str, set[bytes]] = defaultdict(set)

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            old, new = change.old, change.new
            if not isinstance(old, api.Cluster) or not isinstance(new, api.Cluster):
                continue
            self.trusted = trusted_roots(new)
            if old.root_certificate_pem != new.root_certificate_pem:
                self._began_at = change.store_version
            elif is_rotating(old) and not is_rotating(new):
                self._ended_began_at = self._began_at
            for stolen in new.stolen_nodes:
                self._forbidden_by_node[stolen.id].add(new.secrets.root_key_pem)
                self._check_keys(stolen.id)

    def check_renewal(self, node_id: str, view: View) -> None:
        """Check that the node can verify all managers with the roots that it gets from `view`.

        A manager that has joined during a rotation may have been down when that rotation ended.
        """
        trusted = trusted_roots(view.cluster() or api.Cluster())
        began_at = self._ended_began_at if trusted == self.trusted else 0
        for member in view.voters():
            issuer = self._machine_of(member.node_id).roots[0]
            if member.meta.version < began_at and not can_verify(trusted, issuer):
                detail = f"{node_id} trusts {trusted}, but {member.node_id} has root {issuer}"
                raise Violation(REACHABLE, detail)

    def on_turn(self, node_id: str, view: View, effects: Sequence[fx.Effect]) -> None:
        """Record the keys that a stolen manager receives in entries or in a snapshot."""
        if not self._machine_of(node_id).is_stolen:
            return
        held = self._held_by_node[node_id]
        held.add((view.cluster() or api.Cluster()).secrets.root_key_pem)
        for effect in effects:
            for entry in effect.entries if isinstance(effect, fx.Persist) else ():
                held.update(re.findall(_KEY_PATTERN, entry.data))
        self._check_keys(node_id)

    def _check_keys(self, node_id: str) -> None:
        if keys := self._held_by_node[node_id] & self._forbidden_by_node[node_id]:
            raise Violation(KEPT_FROM_THIEF, f"{node_id} has {min(keys).decode()}")
