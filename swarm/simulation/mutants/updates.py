"""Deliberate bugs of the orchestrator: updates, jobs, drains, single runs, and its passes."""

from __future__ import annotations

from typing import Any

from swarm import api
from swarm.manager.core.orchestrator import expiry, jobs, move, slot, update_status
from swarm.manager.core.orchestrator.update import Rollout
from swarm.manager.core.reconciler import Reconciler
from swarm.manager.core.store import SlotKey
from swarm.simulation.mutants.patches import Maker, Patch


def monitor_ignored() -> list[Patch]:
    """Nobody looks at what becomes of an update's tasks."""

    def judge_end(*_: Any) -> None:
        return

    return [(slot, "count_failure", judge_end)]


def parallelism_off_by_one() -> list[Patch]:
    """One slot more than may be is updated at once."""
    take = Rollout.next_batch

    def one_more(self: Rollout, parallelism: int) -> list[SlotKey]:
        return take(self, parallelism + 1 if parallelism else 0)

    return [(Rollout, "next_batch", one_more)]


def rollback_of_a_rollback() -> list[Patch]:
    """A rollback that fails is rolled back to what failed before."""
    act = update_status._apply_failure_action  # noqa: SLF001  # pyright: ignore

    def back_again(work: Any, service: Any, status: Any, config: Any, task: Any) -> None:
        back = service.update.state == api.UPDATE_STATE_ROLLBACK_STARTED
        if not back or update_status._roll_back(work, service, status, "again"):  # noqa: SLF001  # pyright: ignore
            act(work, service, status, config, task)

    return [(update_status, "_apply_failure_action", back_again)]


def completion_counted_twice() -> list[Patch]:
    """A slot of a job that is complete is run once more now and then."""
    complete = jobs.is_complete
    asked = [0]

    def not_always(service: Any, tasks: Any) -> bool:
        asked[0] += 1
        return complete(service, tasks) and asked[0] % 5 != 0

    def never(*_: Any) -> bool:
        return False

    return [(jobs, "is_complete", not_always), (jobs, "_gave_up", never)]


def drain_stops_first() -> list[Patch]:
    """A drain in turn stops a task as soon as its replacement is made."""

    def never(*_: Any) -> bool:
        return False

    return [(slot, "covers_drain", never)]


def drain_one_more() -> list[Patch]:
    """One slot more than may be is on its way from a node."""
    most = move._max_unavailable  # noqa: SLF001  # pyright: ignore

    def one_more(work: Any, key: SlotKey) -> int:
        return most(work, key) + 1

    return [(move, "_max_unavailable", one_more)]


def stop_awaited_a_minute() -> list[Patch]:
    """A replacement waits a minute at most, though the old task's node says that it still runs."""
    stopped_at_ns = slot._stopped_at_ns  # noqa: SLF001  # pyright: ignore

    def within_a_minute(work: Any, task: Any) -> float:
        at_ns = stopped_at_ns(work, task)
        told_at_ns = work.now_ns if work.draft.has_changed(task) else task.meta.updated_at_ns
        return min(at_ns, told_at_ns + slot.STOP_WAIT_NS)

    return [(slot, "_stopped_at_ns", within_a_minute)]


def stop_not_awaited() -> list[Patch]:
    """A replacement starts as soon as the old task is told to stop."""

    def stopped(*_: Any) -> float:
        return 0

    return [(slot, "_stopped_at_ns", stopped)]


def run_goes_early() -> list[Patch]:
    """A run is removed as soon as its slot is filled."""

    def filled(work: Any, service: Any, spec: Any, tasks: Any) -> int | None:
        del work, service, spec
        return 0 if tasks else None

    return [(expiry, "_finished_at_ns", filled)]


def rest_forgotten() -> list[Patch]:
    """A pass that ends at its budget forgets what it did not get to."""
    orchestrate = Reconciler._run_orchestrators  # noqa: SLF001  # pyright: ignore

    def once(self: Any, work: Any) -> None:
        orchestrate(self, work)
        while self._work_queue.pop_service() is not None or self._work_queue.pop_slot() is not None:
            pass

    return [(Reconciler, "_run_orchestrators", once)]


MAKERS: dict[str, Maker] = {
    "completion-counted-twice": completion_counted_twice,
    "drain-one-more": drain_one_more,
    "drain-stops-first": drain_stops_first,
    "monitor-ignored": monitor_ignored,
    "parallelism-off-by-one": parallelism_off_by_one,
    "rest-forgotten": rest_forgotten,
    "rollback-of-a-rollback": rollback_of_a_rollback,
    "run-goes-early": run_goes_early,
    "stop-awaited-a-minute": stop_awaited_a_minute,
    "stop-not-awaited": stop_not_awaited,
}
