"""Visit each service's sites every minute, and store their failures in the service's row."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import islice

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.orchestrator.health.visits import plan_visit, routes_delay_ns
from swarm.manager.core.store import StoreChange, StoreObject, View
from swarm.manager.core.store.reverse_index import ReverseIndex
from swarm.model.messages import copy_with
from swarm.model.networks.domains import has_site
from swarm.model.services.sites import (
    SILENCE_TOLERATED_NS,
    Visit,
    domain_of,
    is_working,
    list_failed,
)
from swarm.model.services.tasks import runs_as_desired
from swarm.model.stacks.stacks import project_of
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.time.timers import Wakeups

_PERIOD_S = 60.0
# A site that is down is visited more often, above all at first, when a deployment may wait for it.
_RETRY_S, _LATE_RETRY_S = 1.0, 10.0
# The visit after a change waits this long, so that the changes of many tasks share one.
_AFTER_CHANGE_S = 2.0
_OPEN_VISITS_MAX = 32
# A row must not grow with each domain that its service has ever had.
_FORMER_DOMAINS_MAX = 10


class SiteChecker(Controller):
    """The caller performs `pop_visits`, and passes each result to `record_answers`."""

    def __init__(self) -> None:
        # Maps each service that has a domain to its stack, or else to its own id.
        self._stacks = ReverseIndex[str]()
        self._due = Wakeups[str, float]()
        self._visits: list[Visit] = []
        # Visits are numbered from 1 as they begin.
        self.visit_count = 0
        self._open_number_by_service: dict[str, int] = {}
        # Maps a service's id to the number of its last finished visit, and to its success.
        self._last_by_service: dict[str, tuple[int, bool]] = {}
        self._answers_by_service: dict[str, Sequence[api.SiteAnswer]] = {}

    def load_row(self, row: StoreObject, view: View, now: float) -> None:
        if isinstance(row, api.Service):
            spec = view.current_spec(row.id)
            if has_site(spec) or row.HasField("site_failure"):
                self._stacks.set_values(row.id, [project_of(spec) or row.id])
                self._due.set_if_earlier(row.id, now + _AFTER_CHANGE_S)

    def ingest_change(self, change: StoreChange, view: View, now: float) -> None:
        match change.old, change.new:
            case _, api.ServiceRevision() as new if service := view.service(new.service_id):
                self.load_row(service, view, now)
            # A new task may stand for one whose node is down.
            case old, api.Task() as new if old is None or _is_serving(old) != _is_serving(new):
                stack = project_of(view.current_spec(new.service_id)) or new.service_id
                for service_id in self._stacks.ids_with(stack):
                    self._due.set_if_earlier(service_id, now + _AFTER_CHANGE_S)
            case _:
                pass

    def retry_row(self, row: StoreObject, view: View) -> None:
        if service := view.service(row.id):
            self.load_row(service, view, -math.inf)

    def has_answered(self, service_id: str, after: int) -> bool:
        """Return True if the last visit has succeeded, and began after `visit_count` was `after`.

        If it began earlier, another one becomes due.
        """
        number, is_good = self._last_by_service.get(service_id, (0, False))
        if max(number, self._open_number_by_service.get(service_id, 0)) <= after:
            self._due.set(service_id, -math.inf)
        return is_good and number > after

    def pop_visits(self) -> list[Visit]:
        visits, self._visits = self._visits, []
        return visits

    def record_answers(self, service_id: str, answers: Sequence[api.SiteAnswer]) -> None:
        if (number := self._open_number_by_service.pop(service_id, None)) is not None:
            self._answers_by_service[service_id] = answers
            self._last_by_service[service_id] = number, not list_failed(answers)

    def next_wakeup(self, ctx: PassContext) -> float | None:
        if self._answers_by_service:
            return ctx.now
        return self._due.earliest() if self._count_free() else None

    def run_pass(self, ctx: PassContext) -> None:
        for service_id in list(islice(self._due.pop_due(ctx.now), self._count_free())):
            with ctx.guard_service(service_id):
                self._begin_visit(ctx, service_id)
        results, self._answers_by_service = self._answers_by_service, {}
        for service_id, answers in results.items():
            if service := ctx.draft.service(service_id):
                self._store_result(ctx, service, answers)

    def _count_free(self) -> int:
        return _OPEN_VISITS_MAX - len(self._open_number_by_service)

    def _begin_visit(self, ctx: PassContext, service_id: str) -> None:
        view = ctx.draft.base
        service = view.service(service_id)
        if service is not None and has_site(view.current_spec(service_id)):
            # All sites are due together, so that those with one cause go down together.
            self._due.set(service_id, (ctx.now // _PERIOD_S + 1) * _PERIOD_S)
        else:
            self._stacks.remove_id(service_id)
            self._last_by_service.pop(service_id, None)
        if service is None or (visit := plan_visit(view, service)) is None:
            self._answers_by_service[service_id] = ()
        elif service_id in self._open_number_by_service:
            self._due.set(service_id, ctx.now + _RETRY_S)
        elif delay_ns := routes_delay_ns(view, service, ctx.now_ns):
            self._due.set(service_id, ctx.now + delay_ns / NS_PER_SECOND)
        elif service.HasField("site_failure") or _has_started(view, service):
            self.visit_count += 1
            self._open_number_by_service[service_id] = self.visit_count
            self._visits.append(visit)

    def _store_result(
        self, ctx: PassContext, service: api.Service, answers: Sequence[api.SiteAnswer]
    ) -> None:
        changed = copy_with(service)
        changed.ClearField("site_failure")
        _record_answered(changed, answers)
        if failed := list_failed(answers):
            since_ns = min(service.site_failure.since_ns or ctx.now_ns, ctx.now_ns)
            changed.site_failure.CopyFrom(api.SiteFailure(answers=failed, since_ns=since_ns))
            is_recent = ctx.now_ns - since_ns < SILENCE_TOLERATED_NS
            self._due.set_if_earlier(
                service.id, ctx.now + (_RETRY_S if is_recent else _LATE_RETRY_S)
            )
        if changed != service:
            with ctx.draft.group(("sites", service.id)):
                ctx.replace_service(changed)


def _record_answered(service: api.Service, answers: Sequence[api.SiteAnswer]) -> None:
    """Add the domains that work for the first time. Later successes change nothing."""
    known = service.answered_domain_names
    working = {domain_of(one.url) for one in answers if is_working(one.status)}
    if new := working.difference(known):
        current = {*service.domain_names, *working}
        former = [name for name in known if name not in current][-_FORMER_DOMAINS_MAX:]
        known[:] = [*former, *(name for name in known if name in current), *sorted(new)]


def _is_serving(task: StoreObject) -> bool:
    return isinstance(task, api.Task) and runs_as_desired(task)


def _has_started(view: View, service: api.Service) -> bool:
    """Return False for a new service, whose sites can't be expected to answer yet."""
    return any(task.running_at_ns for task in view.tasks_of_service(service.id))
