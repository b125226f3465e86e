"""Start the runs of scheduled jobs when they are due.

One write of the `Service` row begins a run and advances its schedule. So a due time starts at most
one run, also if the leader changes. Tasks are created only after that write is committed.
"""

from __future__ import annotations

from itertools import islice

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.orchestrator.jobs import runs
from swarm.manager.core.orchestrator.jobs.job_code import choose_code
from swarm.manager.core.store import StoreChange, StoreObject, View
from swarm.model.messages import copy_with
from swarm.model.services.schedules import has_times, is_run_active, is_scheduled
from swarm.model.services.settings import SCHEDULE_CATCH_UP, SCHEDULE_OVERLAP
from swarm.model.services.tasks import is_desired_running, is_terminal
from swarm.model.time.cron import latest_time_ns, next_time_ns
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.time.timers import Wakeups

# A run that is only this late is on time, whatever its catch-up. An election takes about as long.
_ON_TIME_NS = 2 * NS_PER_SECOND
# If a handled time is further in the future than this, a leader's clock was wrong.
_CLOCK_AHEAD_MAX_NS = 24 * 3600 * NS_PER_SECOND
# Cron expressions are slow to evaluate, and many jobs are due at the same time.
_JOBS_PER_PASS = 20


class Schedules(Controller):
    """Tracks which scheduled jobs need a decision. Its timers follow the wall clock."""

    def __init__(self) -> None:
        self._dirty: dict[str, None] = {}
        self._job_ids: dict[str, None] = {}
        self._timers = Wakeups[str, int]()

    def _track_service(self, service_id: str, view: View) -> None:
        service = view.service(service_id)
        if service is None or not is_scheduled(service):
            self._job_ids.pop(service_id, None)
            self._timers.set(service_id, None)
            return
        self._job_ids[service_id] = None
        self._dirty[service_id] = None

    def load_row(self, row: StoreObject, view: View, _now: float) -> None:
        self.retry_row(row, view)

    def retry_row(self, row: StoreObject, view: View) -> None:
        if isinstance(row, api.Service):
            self._track_service(row.id, view)

    def ingest_change(self, change: StoreChange, view: View, _now: float) -> None:
        row = change.row
        if isinstance(row, api.Service):
            self._track_service(row.id, view)
        elif (
            isinstance(row, api.Task)
            and row.service_id in self._job_ids
            and (change.new is None or is_terminal(row) or not is_desired_running(row))
        ):
            self._dirty[row.service_id] = None
        elif isinstance(old := change.old, api.Node) and not (
            isinstance(new := change.new, api.Node) and new.spec == old.spec
        ):
            self._dirty |= self._job_ids  # A global job's run may have waited for this node.

    def clock_stepped(self) -> None:
        self._dirty |= self._job_ids

    def next_wakeup(self, ctx: PassContext) -> float | None:
        return ctx.now if self._dirty else ctx.to_monotonic(self._timers.earliest())

    def run_pass(self, ctx: PassContext) -> None:
        self._dirty |= dict.fromkeys(self._timers.pop_due(ctx.now_ns))
        for service_id in list(islice(self._dirty, _JOBS_PER_PASS)):
            del self._dirty[service_id]
            if not ctx.quarantine.contains(api.TABLE_SERVICE, service_id):
                with ctx.guard_service(service_id):
                    self._advance_job(ctx, service_id)

    def _advance_job(self, ctx: PassContext, service_id: str) -> None:
        old, view = ctx.draft.service(service_id), ctx.draft.base
        if old is None or not is_scheduled(old):
            return
        service = copy_with(old)
        runs.end_if_over(view, service, ctx.now_ns)
        if view.is_test_restore:
            # Only `service run` starts the job, because the living cluster follows the schedule.
            service.schedule.expression, service.schedule.next_ns = "", 0
        if has_times(service.schedule):
            _follow_schedule(view, service, ctx.now_ns)
        if service != old:
            # The job is looked at again after this write, whether or not it succeeds.
            with ctx.draft.group(("schedule", service_id)):
                ctx.replace_service(service)
        else:
            self._timers.set(service_id, service.schedule.next_ns or None)


def _follow_schedule(view: View, service: api.Service, now_ns: int) -> None:
    """Handle the times that are due, and plan the next one."""
    schedule = service.schedule
    if schedule.due_ns > now_ns + _CLOCK_AHEAD_MAX_NS:
        reason = "planned again, because a manager's clock was ahead"
        _leave_out(service, now_ns, schedule.due_ns, reason)
        schedule.due_ns = now_ns
    elif not schedule.next_ns:
        schedule.due_ns = max(schedule.due_ns, now_ns)  # Times before it was set don't count.
    elif schedule.next_ns <= now_ns:
        schedule.due_ns = _latest_until(schedule, now_ns)
        _run_or_leave_out(view, service, now_ns)
    else:
        return
    schedule.next_ns = next_time_ns(schedule.expression, schedule.timezone, schedule.due_ns)


def _run_or_leave_out(view: View, service: api.Service, now_ns: int) -> None:
    """Make at most one run of the times from the schedule's `next_ns` to its `due_ns`."""
    schedule, spec = service.schedule, view.spec(service.id, service.revision)
    assert spec is not None, "a service's current revision is never pruned"
    first_ns, due_ns = schedule.next_ns, schedule.due_ns
    missed = "missed, because no manager could act then"
    runs.end_unless_working(view, service, now_ns)
    if now_ns - due_ns > max(SCHEDULE_CATCH_UP.value_in(spec), _ON_TIME_NS):
        _leave_out(service, first_ns, due_ns, missed)
    elif is_run_active(service) and SCHEDULE_OVERLAP.value_in(spec) == "skip":
        doing = "waiting for its dependencies" if service.held else "working"
        reason = f"skipped, because run {service.run.number} was still {doing}"
        _leave_out(service, first_ns, due_ns, reason)
    elif number := choose_code(view, service).unproved_release:
        _leave_out(service, first_ns, due_ns, f"skipped, because release {number} hasn't succeeded")
    else:
        runs.begin_run(view, service, now_ns, due_ns)
        if first_ns < due_ns:
            _leave_out(service, first_ns, _latest_until(schedule, due_ns - 1), missed)


def _latest_until(schedule: api.Schedule, until_ns: int) -> int:
    return latest_time_ns(schedule.expression, schedule.timezone, schedule.next_ns, until_ns)


def _leave_out(service: api.Service, first_ns: int, last_ns: int, reason: str) -> None:
    service.schedule.left_out.CopyFrom(
        api.LeftOutRuns(
            first_ns=first_ns, last_ns=last_ns, reason=reason, after_run=service.run.number
        )
    )
