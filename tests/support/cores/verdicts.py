"""Ask a small cluster for a stack's verdict, as a manager would."""

from functools import partial

from swarm import api
from swarm.manager.core.alerts.tracker import ProblemTracker
from swarm.manager.core.planning.drill import Drill
from swarm.manager.core.planning.health_check import HealthCheck
from swarm.manager.core.planning.verdict import judge_stack
from swarm.manager.core.store import Store
from tests.support.cores.data_cluster import add_target, db
from tests.support.cores.sites import VisitedCluster, site
from tests.support.cores.small_cluster import SmallCluster
from tests.support.cores.standby_cluster import StandbyCluster


def check_stack(cluster: SmallCluster, name: str, addresses=None) -> api.CheckHealthResponse:
    """Return the answer with its verdict. `addresses` maps a domain to what DNS says."""
    store, now_ns, tracker = cluster.store, cluster.now_ns, ProblemTracker()
    if isinstance(cluster, VisitedCluster):
        answer = cluster.check(stack=name)
    else:
        check = HealthCheck(store, api.CheckHealthRequest(stack=name), now_ns)
        list(check.examine_tasks())
        answer = check.conclude([])
    list(tracker.refresh(store, now_ns))
    copy = Store.from_image(store.snapshot(1, 1, api.ConfState()))
    drill = partial(
        Drill, copy, api.DrillRequest(), cluster.ids, now_ns, lambda: True, addresses, name
    )
    problems = tracker.list_problems()
    answer.verdict.extend(judge_stack(copy, name, answer, problems, addresses or {}, drill, now_ns))
    return answer


class Shop(VisitedCluster, StandbyCluster):
    """Three managers with the stack "g", whose site has a database with a standby and a backup.

    The image "crashes" fails after its start, and no node finds the image "mistyped".
    """

    def __init__(self) -> None:
        super().__init__()
        self.set_managers("mab")
        self.release("v1")
        add_target(self, schedule="manual")
        self.transfer("backup")
        self.skip_hours(9)

    def release(self, image: str, *others: api.ServiceSpec, has_data: bool = False) -> None:
        web = site("g_web", image)
        if has_data:
            web.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="g_files", target="/f")
        self.deploy(db("g_data:/d"), web, *others)
        self.pass_time(80)

    def verdict(self, addresses=None) -> list[str]:
        return [f"{one.topic}: {one.text}" for one in check_stack(self, "g", addresses).verdict]

    def _next_state(self, task: api.Task) -> int | None:
        state, image = super()._next_state(task), self._spec_of(task).task.container.image
        if image == "mistyped" and state in (api.TASK_STATE_READY, api.TASK_STATE_RUNNING):
            return api.TASK_STATE_REJECTED
        has_started = task.status.state == api.TASK_STATE_RUNNING
        is_crash = image == "crashes" and has_started and self.now_ns > task.running_at_ns
        return state or (api.TASK_STATE_FAILED if is_crash else None)
