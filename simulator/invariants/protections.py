"""Checks that protected sites stay protected. It shares no code with the managers' checks."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants.mirror import Mirror
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import StoreChange

_KEPT = "no protection is lost except by a deployment"
_NO_WAY_PAST = "only a declared entrance leads past a password"


class ProtectionInvariants:
    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        # Maps each served name to its users, allowed addresses and middlewares.
        self._protections_by_name: dict[str, set[str]] = {}

    def check_transaction(self, changes: Sequence[StoreChange], *, is_requested: bool) -> None:
        is_changed = any(
            isinstance(change.new, api.ServiceRevision)
            or (isinstance(change.old, api.Service) and change.new is None)
            for change in changes
        )
        if not is_changed:
            return
        services = self._mirror.services.values()
        entries = [one for row in services for one in self._mirror.spec_of(row).domains]
        before = self._protections_by_name
        self._protections_by_name = {
            one.name: _list_protections(entries, one.name) for one in entries
        }
        if not (is_requested and _is_deployment(changes)):
            for name, protections in self._protections_by_name.items():
                if lost := before.get(name, set()) - protections:
                    raise Violation(_KEPT, f"{name} has lost {min(lost)}")
        for row in services:
            self._check_entrances(row)

    def _check_entrances(self, service: api.Service) -> None:
        domains = self._mirror.spec_of(service).domains
        closed = {one.port for one in domains if "user anna" in self._protections_by_name[one.name]}
        for one in domains:
            if one.port in closed and not (self._protections_by_name[one.name] or one.open):
                raise Violation(_NO_WAY_PAST, f"{one.name} leads to port {one.port}")
        for port in self._mirror.spec_of(service).endpoint.ports:
            if port.target_port in closed and not port.open:
                raise Violation(_NO_WAY_PAST, f"{service.name} publishes port {port.target_port}")


def _list_protections(entries: Sequence[api.Domain], name: str) -> set[str]:
    own = [one for one in entries if one.name == name]
    found = {f"user {user}" for one in own for user in one.passwords}
    found |= {text for one in own for text in (*one.allow, *one.middlewares)}
    wildcard = f"*.{name.partition('.')[2]}"
    inherits = name != wildcard and not found and all(one.path and not one.open for one in own)
    return _list_protections(entries, wildcard) if inherits else found


def _is_deployment(changes: Sequence[StoreChange]) -> bool:
    rows = [change.new for change in changes]
    return any(isinstance(row, api.ServiceRevision) for row in rows) and not any(
        (isinstance(row, api.Release) and row.rollback_to and change.old is None)
        or (isinstance(row, api.Service) and row.update.state == api.UPDATE_STATE_ROLLBACK_STARTED)
        for change, row in zip(changes, rows, strict=True)
    )
