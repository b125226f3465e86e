"""Lets a simulated user work towards the steps that its goal still lacks."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator

from simulator.violation import Violation
from simulator.world import control
from simulator.world.cluster import Cluster
from swarm import api
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import Ids, View

HAS_EFFECT = "a request has the effect that its user asked for"
# Users give up this long after the faults, because some clusters can never run their services.
# The transfers need this long, because managers limit the rate of each node's reports.
OVERTIME_S = 35.0
# While faults last, users leave their goal this often and do something random.
_DETOUR_SHARE = 0.25
_POLL_S = 0.2


def next_steps(cluster: Cluster, workload: str, rng: random.Random, until: float) -> Iterator[str]:
    """Yield the first missing step, or "" for a random action. Those end at the time `until`."""
    loop, missing = cluster.loop, cluster.goals.missing(workload)
    while loop.now < until:
        yield missing[0] if missing and rng.random() >= _DETOUR_SHARE else ""
    while missing and loop.now < until + OVERTIME_S:
        yield missing[0]


def wait_for(cluster: Cluster, query: control.Query, timeout_s: float = 6.0) -> control.Steps:
    """Return the query's first true answer from the leader's store, or None after the timeout."""
    deadline = cluster.loop.now + timeout_s
    while cluster.loop.now < deadline:
        yield _POLL_S
        leader = cluster.leader()
        if leader is not None and (answer := query(leader.store)):
            return answer
    return None


def running_tasks(view: View, service_name: str) -> list[api.Task]:
    service = view.service_by_name(service_name)
    tasks = view.tasks_of_service(service.id) if service is not None else ()
    return [one for one in tasks if one.status.state == one.desired_state == api.TASK_STATE_RUNNING]


def must_succeed(
    build: control.Build, is_valid: Callable[[View], bool] = lambda _: True
) -> control.Build:
    """Wrap `build`, so that it raises Violation if it refuses a valid request."""

    def checked(view: View, ids: Ids, now_ns: int) -> api.Transaction:
        try:
            return build(view, ids, now_ns)
        except InvalidRequest as error:
            if is_valid(view):
                raise Violation("a valid request is accepted", error.message) from error
            raise

    return checked
