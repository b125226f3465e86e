"""Raise the cluster's feature level once all nodes are upgraded and all services are converted.

See docs/design/upgrades.md.
"""

from itertools import islice

from swarm import api, migrations
from swarm.manager.core.allocator.revision import with_endpoints
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.store import Draft, StoreChange, StoreObject, View
from swarm.manager.core.store.domains import find_domain_conflict
from swarm.model.cluster.features import FEATURE_LEVEL, is_upgrading, needs_upgrade
from swarm.model.messages import copy_with

# A pass looks at this many services, and converts at most one of them.
_SERVICES_PER_PASS = 20


class FeatureLevel(Controller):
    """A node that is down counts too, because it may return with its data and its old software."""

    def __init__(self) -> None:
        self._old_node_ids: set[str] = set()
        # The services that a pass has yet to look at. A removed one may still have revisions.
        self._due_ids: dict[str, None] = {}
        self._obstacle_by_service: dict[str, str] = {}

    def start(self, view: View) -> None:
        if is_upgrading(view.cluster()):
            self._due_ids = {row.service_id: None for row in view.rows(api.ServiceRevision)}

    def load_row(self, row: StoreObject, _view: View, _now: float) -> None:
        if isinstance(row, api.Node) and needs_upgrade(row):
            self._old_node_ids.add(row.id)

    def ingest_change(self, change: StoreChange, view: View, now: float) -> None:
        if change.table == api.TABLE_NODE:
            self._old_node_ids.discard(change.row.id)
            if change.new is not None:
                self.load_row(change.new, view, now)
        self.retry_row(change.row, view)

    def retry_row(self, row: StoreObject, view: View) -> None:
        if isinstance(row, api.Service | api.ServiceRevision) and is_upgrading(view.cluster()):
            # The change may have removed another service's obstacle.
            key = row.id if isinstance(row, api.Service) else row.service_id
            self._due_ids |= dict.fromkeys([key, *self._obstacle_by_service])

    def next_wakeup(self, ctx: PassContext) -> float | None:
        return ctx.now if self._due_ids and self._may_convert(ctx.draft) else None

    def run_pass(self, ctx: PassContext) -> None:
        if not self._may_convert(ctx.draft):
            return
        for service_id in list(islice(self._due_ids, _SERVICES_PER_PASS)):
            del self._due_ids[service_id]
            if self._convert_service(ctx.draft, service_id):
                return  # The level waits until this is committed.
        if not self._due_ids:
            self._raise_level(ctx.draft)

    def _may_convert(self, view: View) -> bool:
        return not self._old_node_ids and is_upgrading(view.cluster())

    def _raise_level(self, draft: Draft) -> None:
        cluster = draft.cluster() or api.Cluster()
        if obstacle := min(self._obstacle_by_service.values(), default=""):
            if obstacle != cluster.level_obstacle:
                draft.replace(copy_with(cluster, level_obstacle=obstacle))
        # The set only saves this walk. It may lack a node in quarantine, or one from this pass.
        elif not any(map(needs_upgrade, draft.nodes())):
            draft.replace(copy_with(cluster, feature_level=FEATURE_LEVEL, level_obstacle=""))

    def _convert_service(self, draft: Draft, service_id: str) -> bool:
        """Convert a service's revisions in place, or record why not. Return True after a change."""
        service, numbers = draft.service(service_id), draft.revisions_of_service(service_id)
        stored = list(filter(None, (draft.revision_row(service_id, one) for one in numbers)))
        try:
            rows = list(migrations.convert_revisions(stored, service, draft))
            with draft.group((FeatureLevel, service_id)):
                spec_by_revision = {row.revision: row.spec for row in rows}
                if service and (spec := spec_by_revision.get(service.revision)):
                    draft.replace(_with_domains(draft, service, spec))
                for row in rows:
                    draft.replace(row)
        except Exception as error:  # One bad service must not stop the leader.
            name = stored[-1].spec.annotations.name
            self._obstacle_by_service[service_id] = f"Service {name} isn't converted. {error}"
            return False
        self._obstacle_by_service.pop(service_id, None)
        return bool(rows)


def _with_domains(view: View, service: api.Service, spec: api.ServiceSpec) -> api.Service:
    """Return the service with its spec's domains. An unfinished update stays as it is."""
    allocated, changed = with_endpoints(view, service, spec), copy_with(service)
    changed.domain_names[:] = allocated.domain_names
    del changed.addresses[:]
    changed.addresses.extend(allocated.addresses)
    if conflict := find_domain_conflict(view, changed, spec):
        raise FailedPrecondition(str(conflict))
    return changed
