"""Decide which of the machine's routes a node reports to the managers."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.model.limits import ROUTES_MAX

# Each report is a write to Raft. A lost route is reported for this much longer, so that a VPN that
# keeps reconnecting causes no writes.
FORGET_AFTER_S = 20.0


class MachineRoutes:
    """The subnets to which the machine has routes, or had them until recently."""

    def __init__(self) -> None:
        self._current: Sequence[str] = ()
        self._forget_at_by_route: dict[str, float] = {}

    def update_routes(self, routes: Sequence[str], now: float) -> list[str]:
        """Record the machine's current routes, and return the routes to report."""
        lost = self._forget_at_by_route | dict.fromkeys(self._current, now + FORGET_AFTER_S)
        recent = [route for route, at in lost.items() if at > now and route not in routes]
        kept = recent[: ROUTES_MAX - len(routes)]
        self._current, self._forget_at_by_route = routes, {route: lost[route] for route in kept}
        return sorted([*routes, *kept])
