"""Say whether a stack or a single service works now. Deployments, upgrades and people ask here."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from swarm import api
from swarm.manager.core.alerts.causes import link_causes
from swarm.manager.core.alerts.problems import (
    PORT,
    STANDBY,
    kind_of,
    problems_of_data,
    problems_of_service,
)
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.stacks import releases, stack
from swarm.manager.core.controlapi.stacks.release_result import Judgement
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.orchestrator.health.visits import has_ever_answered, routes_delay_ns
from swarm.manager.core.store import View
from swarm.model.cluster.problems import drop_effects
from swarm.model.messages import copy_with
from swarm.model.services.sites import describe_answers, list_failed


class HealthCheck:
    """Run `examine_tasks`, perform `judgement.visits`, and pass their answers to `conclude`.

    Creating it raises InvalidRequest if the stack or the service doesn't exist.
    """

    def __init__(self, view: View, request: api.CheckHealthRequest, now_ns: int) -> None:
        self._view, self._stack, self._now_ns = view, request.stack, now_ns
        self._services = _find_services(view, request)
        newest = view.releases_of(self._stack)[-1:] if self._stack else []
        # Until a release has a result, nobody but the cluster has changed its services.
        self._is_open = any(not release.HasField("result") for release in newest)
        judged = newest[0] if self._is_open else _as_release(view, self._services)
        self.judgement = Judgement(judged, now_ns)
        self._problems: list[api.Problem] = []

    def examine_tasks(self) -> Iterator[None]:
        """Yield often, so that the caller can do other work."""
        yield from self.judgement.examine_tasks(self._view)
        for service in filter(None, (self._view.service(row.id) for row in self._services)):
            self._problems += problems_of_service(self._view, service, self._now_ns)
            yield

    def conclude(self, answers: Sequence[api.SiteAnswer]) -> api.CheckHealthResponse:
        view, name, now_ns = self._view, self._stack, self._now_ns
        problems, result = self._problems, self._find_result(list_failed(answers))
        if name:
            link_causes(view, name, problems)
            problems += problems_of_data(view, name, now_ns)
        if result.state != api.RELEASE_STATE_SUCCEEDED:
            # The first problem is taken for the cause. A missing standby fails no release, and a
            # port may be closed because of another problem.
            problems = [one for one in problems if one.is_warning or kind_of(one.id) != STANDBY]
            problems.sort(key=lambda problem: kind_of(problem.id) == PORT)
        proved = {
            url
            for visit in self.judgement.visits
            if (service := view.service(visit.service_id)) is not None
            for url in visit.urls
            if has_ever_answered(view, service, [url])
        }
        return api.CheckHealthResponse(
            result=result,
            is_on_trial=now_ns < self.judgement.trial_ends_ns,
            sites=[copy_with(one, has_ever_answered=one.url in proved) for one in answers],
            problems=sorted(drop_effects(problems), key=lambda problem: problem.is_warning),
            releases=releases.summarize(view, name, now_ns) if name else (),
        )

    def _find_result(self, failed: Sequence[api.SiteAnswer]) -> api.ReleaseResult:
        """Return a result that is in progress until the leader's visits agree with `failed`."""
        judgement, view, result = self.judgement, self._view, self.judgement.result
        if judgement.blocker or result.state == api.RELEASE_STATE_UNFINISHED:
            return result
        rows = filter(None, (view.service(visit.service_id) for visit in judgement.visits))
        if any(routes_delay_ns(view, row, self._now_ns) for row in rows):
            return api.ReleaseResult(reason="the proxy is loading its routes")
        if failed and result.state != api.RELEASE_STATE_FAILED:
            return api.ReleaseResult(reason=describe_answers(failed))
        if not failed and (self._is_open or result.state != api.RELEASE_STATE_SUCCEEDED):
            return api.ReleaseResult(reason="the leader is confirming that it works")
        return result


def _find_services(view: View, request: api.CheckHealthRequest) -> list[api.Service]:
    if request.HasField("service"):
        return [resolve.service(view, request.service)]
    stack.check_name(request.stack)
    rows = view.services_of_stack(request.stack)
    if not rows:
        raise InvalidRequest(f"Nothing found in stack: {request.stack}", ErrorCode.NOT_FOUND)
    return [row for row in rows if not releases.is_one_off(view.current_spec(row.id))]


def _as_release(view: View, services: Sequence[api.Service]) -> api.Release:
    """Return a release with the services as they are now. It dates from their last change."""
    release = api.Release()
    for service in services:
        release.services.add(name=service.name, service_id=service.id, revision=service.revision)
        if row := view.revision_row(service.id, service.revision):
            release.meta.created_at_ns = max(release.meta.created_at_ns, row.meta.created_at_ns)
    return release
