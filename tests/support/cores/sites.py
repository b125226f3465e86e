"""A small cluster with a proxy, whose sites answer the leader's visits."""

from swarm import api
from swarm.manager.core.leader.reconciler import ReconcilerOutput
from swarm.manager.core.planning.health_check import HealthCheck
from swarm.model.services.sites import Visit
from tests.support.cores.releases import ReleaseCluster, spec
from tests.support.cores.routed_cluster import allow_domains
from tests.support.cores.small_cluster import SmallCluster


class VisitedCluster(SmallCluster):
    """A task with the image "answers-500" answers that. Other images answer 200."""

    def __init__(self) -> None:
        self.visited: list[Visit] = []
        # If it is set, all sites answer with this status.
        self.forced_status = 0
        # If True, visits stay open until `end_visits`.
        self.holds_visits = False
        self._open_visits: list[Visit] = []
        super().__init__()
        allow_domains(self)
        port = api.PortConfig(published_port=443, target_port=443)
        self.create_service("proxy", spec("proxy"), ports=[port])

    def handle(self, changes=()) -> ReconcilerOutput:
        output = super().handle(changes)
        self.visited += output.visits
        self._open_visits += output.visits
        if self._open_visits and not self.holds_visits:
            self.end_visits()
            output.next_wakeup = self.now
        return output

    def end_visits(self) -> None:
        visits, self._open_visits = self._open_visits, []
        for visit in visits:
            self.reconciler.record_answers(visit.service_id, self._answer(visit))

    def _answer(self, visit: Visit) -> list[api.SiteAnswer]:
        if visit.request.urls and not visit.node_ids:
            return visit.answer_with_error()
        specs = (self.store.spec(t.service_id, t.revision) for t in self.running(visit.service_id))
        image = next((one.task.container.image for one in specs), "answers-502")
        status = self.forced_status or int(image.partition("answers-")[2] or 200)
        return [api.SiteAnswer(url=url, status=status) for url in visit.urls]

    def row(self, name: str) -> api.Service:
        return self.store.service_by_name(name)

    def check(self, **reference: str) -> api.CheckHealthResponse:
        request = api.CheckHealthRequest(**reference or {"stack": "shop"})
        check = HealthCheck(self.store, request, self.now_ns)
        list(check.examine_tasks())
        return check.conclude([a for visit in check.judgement.visits for a in self._answer(visit)])


class SiteCluster(VisitedCluster, ReleaseCluster):
    """Deploys releases of the stack "shop" on one node."""


def site(
    name, image="v1", replicas=1, *, domain="shop.example.com", port=80, check=None
) -> api.ServiceSpec:
    made = spec(name, image, replicas, domains=[api.Domain(name=domain, port=port)])
    made.annotations.labels.update({"swarm.site.check": check} if check else {})
    return made
