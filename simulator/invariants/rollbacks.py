"""Checks that a stack's history is true, and that a rollback can rely on it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence

from simulator.invariants import terms
from simulator.invariants.mirror import Mirror
from simulator.violation import Violation
from simulator.world.containers import JOB_IMAGE
from simulator.world.sites import BROKEN_SITE
from swarm import api
from swarm.manager.core.store import StoreChange, View
from swarm.model.messages import copy_with
from swarm.model.services.modes import replicas_in
from swarm.model.services.schedules import is_scheduled
from swarm.model.services.settings import has_schedule
from swarm.model.services.updates import is_paused
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.time.durations import NS_PER_SECOND

# A site is visited only once its proxy has had this time to read its routes.
_NEW_ROUTES_NS = 2 * NS_PER_SECOND
_SPARED = "clean-ups spare what a rollback needs"
_AGREES = "a release's result agrees with what ran"
_RESTORED = "a rollback gives the earlier release's specs"
_KEPT_RELEASES = 10


class RollbackInvariants:
    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        self._releases_by_stack: dict[str, dict[int, api.Release]] = defaultdict(dict)
        # The service id and revision of each job that a rollback to a good release has restored.
        self._restored_jobs: set[tuple[str, int]] = set()

    def check_transaction(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            match change.old, change.new:
                case None, api.Release() as new:
                    self._check_new(new, changes)
                    self._releases_by_stack[new.stack][new.number] = new
                case api.Release() as old, api.Release() as new:
                    self._check_result(old, new, change.at_ns)
                    self._releases_by_stack[new.stack][new.number] = new
                case api.Release() as old, None:
                    self._check_expiry(old)
                    del self._releases_by_stack[old.stack][old.number]
                case _, api.Service() as service if not is_scheduled(service):
                    self._check_task_revision(service)
                case None, api.Task() as task if (
                    task.service_id,
                    task.revision,
                ) in self._restored_jobs:
                    raise Violation(
                        "a rollback repeats no job that has succeeded", task.service_name
                    )
                case _:
                    pass
        for change in changes:
            if isinstance(change.old, api.ServiceRevision) and change.new is None:
                self._check_unneeded(change.old)

    def _list_specs(self, release: api.Release, *, has_passwords: bool) -> list[api.ServiceSpec]:
        """Return the release's specs, without the parts that a rollback doesn't restore."""
        rows = (self._mirror.revisions[one.service_id, one.revision] for one in release.services)
        specs = [copy_with(row.spec, confined=False) for row in rows]
        for spec in specs:
            spec.task.force_update = 0
            for network in spec.task.networks:
                network.network_id = ""
            # No update changes only the order of networks, because that would restart the tasks.
            spec.task.networks.sort(key=lambda network: network.network_name)
        return [terms.without_routes(spec, is_protected=has_passwords) for spec in specs]

    def _check_new(self, release: api.Release, changes: Sequence[StoreChange]) -> None:
        written = [c.new for c in changes if isinstance(c.new, api.ServiceRevision)]
        listed = {(one.service_id, one.revision) for one in release.services}
        if any((row.service_id, row.revision) not in listed for row in written):
            raise Violation("a release lists what was deployed", release.id)
        if not release.rollback_to:
            return
        target = self._releases_by_stack[release.stack][release.rollback_to]
        has_passwords = self._mirror.has_passwords(release.stack)
        new, old = (self._list_specs(one, has_passwords=has_passwords) for one in (release, target))
        if new != old:
            raise Violation(_RESTORED, release.id)
        if target.was_up or target.result.state == api.RELEASE_STATE_SUCCEEDED:
            self._restored_jobs |= {
                (r.service_id, r.revision) for r in written if _runs_once(r.spec)
            }

    def _check_result(self, old: api.Release, new: api.Release, now_ns: int) -> None:
        if old.HasField("result"):
            if old.result != new.result:
                raise Violation(_AGREES, f"the result of {new.id} has changed")
        elif new.result.state == api.RELEASE_STATE_SUCCEEDED:
            for entry in new.services:
                if not self._has_worked(entry, now_ns):
                    raise Violation(_AGREES, f"{new.id} has succeeded without {entry.name}")

    def _has_worked(self, entry: api.ReleasedService, now_ns: int) -> bool:
        """Return True if a task with this spec has completed its work, or has passed its trial."""
        mirror = self._mirror
        spec = mirror.revisions[entry.service_id, entry.revision].spec
        if not replicas_in(spec) or has_schedule(spec):
            return True
        if BROKEN_SITE in spec.task.container.labels:
            return False
        tasks = [
            task
            for task in mirror.task_by_id.values()
            if task.service_name == entry.name
            and mirror.spec_of(task).task.container == spec.task.container
        ]
        if _runs_once(spec):
            return any(task.status.state == api.TASK_STATE_COMPLETE for task in tasks)
        return any(0 < task.running_at_ns <= now_ns - spec.update.monitor_ns for task in tasks)

    def _check_expiry(self, release: api.Release) -> None:
        kept = self._releases_by_stack[release.stack]
        if not any(one.service_id in self._mirror.services for one in kept[max(kept)].services):
            return  # The stack was removed.
        good = list_targets(kept)[-1]
        if release.number > max(kept) - _KEPT_RELEASES or release.number == good:
            raise Violation(_SPARED, f"release {release.id} is deleted")

    def _check_unneeded(self, row: api.ServiceRevision) -> None:
        service = self._mirror.services.get(row.service_id, api.Service())
        needed = {service.revision, service.task_revision}
        needed |= {service.previous_revision, service.stable_revision}
        for release in self._releases_by_stack[
            row.spec.annotations.labels.get(STACK_LABEL, "")
        ].values():
            needed |= {one.revision for one in release.services if one.service_id == row.service_id}
        for tasks in self._mirror.desired[row.service_id].values():
            needed |= {task.revision for task in tasks.values()}
        if row.revision in needed:
            raise Violation(_SPARED, f"r{row.revision} of {row.spec.annotations.name} is deleted")

    def _check_task_revision(self, service: api.Service) -> None:
        wanted = self._mirror.spec_of(service)
        given = self._mirror.revisions[service.id, service.task_revision].spec
        if not terms.run_the_same(wanted, given) or wanted.task.placement != given.task.placement:
            raise Violation(
                "new tasks get the newest spec",
                f"r{service.revision} of {service.name} runs as r{service.task_revision}",
            )


def _runs_once(spec: api.ServiceSpec) -> bool:
    return spec.task.container.image == JOB_IMAGE and not has_schedule(spec)


def check_deployment(view: View, request: api.DeployStackRequest, made: api.Transaction) -> None:
    """Check that the stack has the requested services once the transaction is applied."""
    spec_by_id = {row.id: view.current_spec(row.id) for row in view.services_of_stack(request.name)}
    wanted = {} if request.prune else dict(map(_summarize, spec_by_id.values()))
    wanted.update(map(_summarize, request.services))
    for change in made.changes:
        spec_by_id.pop(change.delete.id, None)
        if (row := change.create.service_revision).id:
            spec_by_id[row.service_id] = row.spec
    if (found := dict(map(_summarize, spec_by_id.values()))) != wanted:
        raise Violation("a deployment gives the requested specs", f"{found} instead of {wanted}")


def _summarize(spec: api.ServiceSpec) -> tuple[str, object]:
    container = spec.task.container
    return spec.annotations.name, (container.image, replicas_in(spec), dict(container.labels))


def check_target(view: View, request: api.RollbackStackRequest, chosen: int) -> None:
    """Check that a rollback without a number returns to the last earlier release that worked."""
    kept = {one.number: one for one in view.releases_of(request.name)}
    if chosen not in ([request.to] if request.to else list_targets(kept)):
        raise Violation(_RESTORED, f"{request.name} returns to release {chosen}")


def list_targets(kept: Mapping[int, api.Release]) -> list[int]:
    """Return the earlier releases that nobody has rolled back from, down to one that succeeded.

    The others count only if their trial was cut short. The list ends with 0 if none succeeded.
    """
    number, targets = max(kept), list[int]()
    while number := kept.get(number, api.Release()).rollback_to or number - 1:
        one = kept.get(number, api.Release())
        if one.result.state == api.RELEASE_STATE_SUCCEEDED:
            break
        targets += [number] if one.was_up else []
    return [*targets, number]


def release_problem(view: View, now_ns: int) -> str | None:
    """Describe a release without a result although its tasks have passed, or a site's failure."""
    for service in view.services():
        # A service in quarantine may have no task that could answer.
        if service.HasField("site_failure") and not service.HasField("quarantine"):
            return f"the site of {service.name} still counts as down"
    for release in view.rows(api.Release):
        has_passed = all(_has_passed(view, entry, now_ns) for entry in release.services)
        if has_passed and not release.HasField("result"):
            return f"release {release.id} works, but hasn't succeeded"
    return None


def _has_passed(view: View, entry: api.ReleasedService, now_ns: int) -> bool:
    """Return True if a service that has converged runs as released, and its trial is long over."""
    service, spec = view.service(entry.service_id), view.current_spec(entry.service_id)
    if service is None or service.revision != entry.revision or not replicas_in(spec):
        return False
    row = view.revision_row(service.id, service.revision)
    is_new = row is not None and now_ns - row.meta.created_at_ns < _NEW_ROUTES_NS + NS_PER_SECOND
    if is_new and spec.domains:
        return False
    since_ns = now_ns - spec.update.monitor_ns - NS_PER_SECOND
    return not (service.HasField("quarantine") or is_paused(service)) and all(
        row.meta.updated_at_ns < since_ns for row in (service, *view.tasks_of_service(service.id))
    )
