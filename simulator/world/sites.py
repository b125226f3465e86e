"""The answers of simulated sites when the leader has a node visit them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarm import api
from swarm.manager.core import events as ev
from swarm.manager.core.store import View
from swarm.model.services.sites import Visit
from swarm.model.services.tasks import is_desired_running

if TYPE_CHECKING:
    from simulator.world.cluster import Cluster

# A container with this label runs well, but answers each request with an error.
BROKEN_SITE = "broken-site"
_LOST_SHARE = 0.1


def visit_sites(cluster: Cluster, visit: Visit, view: View) -> ev.SitesVisited:
    """Let one of the service's containers answer. While faults last, some visits are lost."""
    rng = cluster.streams.of(f"visit/{cluster.loop.now}")
    placed = [t for t in view.tasks_of_service(visit.service_id) if t.node_id in cluster.machines]
    placed = list(filter(is_desired_running, placed))
    tasks = [
        task for task in placed if cluster.machines[task.node_id].containers.is_running(task.id)
    ]
    is_lost = cluster.loop.now < cluster.scenario.fault_period_s and rng.random() < _LOST_SHARE
    if is_lost or not tasks or (visit.request.urls and not visit.node_ids):
        silent = [api.SiteAnswer(url=url, error=visit.error) for url in visit.urls]
        return ev.SitesVisited(visit.service_id, silent)
    spec = view.spec(visit.service_id, rng.choice(tasks).revision) or api.ServiceSpec()
    status = 500 if BROKEN_SITE in spec.task.container.labels else 200
    answers = [api.SiteAnswer(url=url, status=status) for url in visit.urls]
    return ev.SitesVisited(visit.service_id, answers)
