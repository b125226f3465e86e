"""Planted bugs that let a bad release spread."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from typing import Any

from simulator.patching import Real, mutant, stub
from swarm import api
from swarm.manager.core.allocator import revision
from swarm.manager.core.leader.site_checker import SiteChecker
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.updates import depends_on
from swarm.model.services import health
from swarm.model.services.tasks import SlotKey


@mutant(PassContext.target_revision)
def replacement_gets_newest_spec(real: Real, self: PassContext, key: SlotKey) -> int:
    """Plant a bug that gives new tasks the newest spec although its update is paused."""
    service = self.draft.service(key.service_id)
    return real(self, key) if service is None or service.held else service.task_revision


@mutant(depends_on.must_wait)
def only_first_release_waits(real: Real, view: Any, old: api.Service, *rest: Any) -> bool:
    """Plant a bug that lets an update of running tasks go ahead without its dependencies."""
    return old.held and real(view, old, *rest)


# This planted bug gives a service its new ports and count although its update waits.
stub("waiting-release-takes-effect", revision._keep_stable_state, returns=None)

# This planted bug takes a replica that keeps failing for one that has done its work.
stub("failing-release-succeeds", health._is_complete, returns=True)


@mutant(SiteChecker.has_answered)
def release_needs_no_visit(real: Real, self: SiteChecker, service_id: str, after: int) -> bool:
    """Plant a bug that lets a release succeed before its site has answered."""
    return True
