"""Store a release's success when it is proved, so that no later failure can take it back."""

from collections.abc import Iterator
from itertools import islice, takewhile

from swarm import api
from swarm.manager.core.controlapi.stacks.release_result import Judgement
from swarm.manager.core.leader.site_checker import SiteChecker
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.store import StoreChange, StoreObject, View, is_down, precondition
from swarm.model.messages import copy_with
from swarm.model.time.timers import Wakeups

# A pass looks at this many tasks, which takes about 3 ms.
_TASKS_PER_PASS = 200


class ReleaseRecorder(Controller):
    """Judges a stack's newest release again after each change, until it has a result."""

    def __init__(self, sites: SiteChecker) -> None:
        self._sites = sites
        # Maps a release's id to the number of visits that had begun when its tasks were ready.
        self._visit_count_by_release: dict[str, int] = {}
        # Only the services of releases that have no result yet are listed.
        self._stack_by_service: dict[str, str] = {}
        self._dirty_stacks: dict[str, None] = {}
        self._trial_ends = Wakeups[str, int]()
        # The service that kept a stack from succeeding probably still does, so it is judged first.
        self._blocker_by_stack: dict[str, str] = {}
        self._current: tuple[Judgement, Iterator[None]] | None = None

    def start(self, view: View) -> None:
        for release in view.rows(api.Release):
            if not release.HasField("result"):
                self.retry_row(release, view)

    def ingest_change(self, change: StoreChange, view: View, _now: float) -> None:
        if self._stack_by_service or change.table == api.TABLE_RELEASE:
            self.retry_row(change.row, view)

    def retry_row(self, row: StoreObject, view: View) -> None:
        if isinstance(row, api.Release):
            self._dirty_stacks[row.stack] = None
            self._visit_count_by_release.pop(row.id, None)
            for entry in row.services:
                self._stack_by_service.pop(entry.service_id, None)
        elif isinstance(row, api.Dataset) and row.release_snapshot.id:
            self._dirty_stacks[row.owner.name] = None
        elif isinstance(row, api.Node) and is_down(row):
            for task in view.tasks_of_node(row.id):
                self.retry_row(task, view)
        elif isinstance(row, api.Task | api.Service):
            self.mark_service(row.service_id if isinstance(row, api.Task) else row.id)

    def mark_service(self, service_id: str) -> None:
        """Have the service's release judged again, if it has no result yet."""
        if stack := self._stack_by_service.get(service_id):
            self._dirty_stacks[stack] = None

    def next_wakeup(self, ctx: PassContext) -> float | None:
        has_work = self._current or self._dirty_stacks
        return ctx.now if has_work else ctx.to_monotonic(self._trial_ends.earliest())

    def run_pass(self, ctx: PassContext) -> None:
        self._dirty_stacks |= dict.fromkeys(self._trial_ends.pop_due(ctx.now_ns))
        current, self._current = self._current or self._begin_judgement(ctx), None
        if current is None:
            return
        judgement, steps = current
        with ctx.quarantine.guard(api.TABLE_RELEASE, judgement.release.id):
            steps = takewhile(lambda _: not judgement.blocker, steps)
            if len(list(islice(steps, _TASKS_PER_PASS))) == _TASKS_PER_PASS:
                self._current = current
            else:
                self._record(ctx, judgement)

    def _begin_judgement(self, ctx: PassContext) -> tuple[Judgement, Iterator[None]] | None:
        for stack in list(islice(self._dirty_stacks, _TASKS_PER_PASS)):
            del self._dirty_stacks[stack]
            first = self._blocker_by_stack.pop(stack, "")
            for release in ctx.draft.base.releases_of(stack)[-1:]:
                if not release.HasField("result"):
                    self._stack_by_service |= {one.service_id: stack for one in release.services}
                    judgement = Judgement(release, ctx.now_ns)
                    steps = judgement.examine_tasks(ctx.draft.base, first)
                    return judgement, steps
        return None

    def _record(self, ctx: PassContext, judgement: Judgement) -> None:
        release = judgement.release
        self._blocker_by_stack[release.stack] = judgement.blocker
        visit_count = self._visit_count_by_release.pop(release.id, self._sites.visit_count)
        if judgement.trial_ends_ns > judgement.now_ns:
            self._trial_ends.set(release.stack, judgement.trial_ends_ns)
            return
        is_stored = release in ctx.draft.releases_of(release.stack)
        if judgement.result.state != api.RELEASE_STATE_SUCCEEDED or not is_stored:
            return
        # Only a visit after the whole deployment counts, because any service can break a site.
        if [v for v in judgement.visits if not self._sites.has_answered(v.service_id, visit_count)]:
            self._visit_count_by_release[release.id] = visit_count
        else:
            proved = copy_with(release)
            proved.result.CopyFrom(judgement.result)
            with ctx.draft.group(("releases", release.stack), [precondition(release)]):
                ctx.draft.replace(proved)
