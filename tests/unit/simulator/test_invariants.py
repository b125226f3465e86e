"""The edges of two invariants: what they must still find, and what the cluster may do."""

from contextlib import nullcontext

import pytest

from simulator.invariants.mirror import Mirror
from simulator.invariants.overlap import OverlapInvariants
from simulator.invariants.placement import PlacementInvariants
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import StoreChange

RUNNING = api.TASK_STATE_RUNNING


def a_task(key: str, slot: int, node: str, revision: int, state=RUNNING, desired=RUNNING):
    return api.Task(
        id=key,
        service_id="web",
        slot=slot,
        node_id=node,
        revision=revision,
        by_update=revision > 1,
        desired_state=desired,
        status={"state": state},
    )


def commit(mirror: Mirror, invariants, *rows) -> None:
    changes = [
        StoreChange(1, api.TABLE_TASK, None, row, at_ns=len(mirror.task_by_id)) for row in rows
    ]
    for change in changes:
        mirror.apply_change(change)
    invariants.check_entry(changes)


@pytest.fixture
def mirror() -> Mirror:
    """Return two ready nodes, and a service whose second revision allows one replica on each."""
    mirror = Mirror()
    for name in ("a", "b"):
        mirror.nodes[name] = [api.Node(id=name, status={"state": api.NODE_STATE_READY})]
    for revision in (1, 2):
        spec = api.ServiceSpec(task={"placement": {"max_replicas_per_node": revision - 1}})
        mirror.revisions["web", revision] = api.ServiceRevision(spec=spec)
    return mirror


@pytest.mark.parametrize("is_replaced", [True, False])
def test_task_without_a_limit_counts_until_it_is_replaced(mirror, is_replaced: bool) -> None:
    invariants = PlacementInvariants(mirror)
    commit(mirror, invariants, a_task("old", 1, "a", 1))
    successors = [a_task("new1", 1, "b", 2)] if is_replaced else []
    with nullcontext() if is_replaced else pytest.raises(Violation, match="max-per-node"):
        commit(mirror, invariants, a_task("new2", 2, "a", 2), *successors)


@pytest.mark.parametrize("state", [api.TASK_STATE_ORPHANED, RUNNING])
def test_only_an_orphaned_task_may_outlast_its_successor(mirror, state) -> None:
    invariants = OverlapInvariants(mirror, lambda *_: True)
    old = a_task("old", 1, "a", 1, state, desired=api.TASK_STATE_SHUTDOWN)
    commit(mirror, invariants, api.Service(id="web", revision=1), old)
    with pytest.raises(Violation, match="run at once") if state == RUNNING else nullcontext():
        commit(mirror, invariants, a_task("new", 1, "b", 1, api.TASK_STATE_READY))
