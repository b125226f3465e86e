"""A blog on three managers for the dashboard. Its problems, drill and releases are computed."""

from swarm import api
from swarm.client.operations.stacks.stacks import deploy_request
from swarm.gateways.dashboard.definitions import read_pasted_stack
from swarm.manager.core.alerts.tracker import ProblemTracker
from swarm.manager.core.controlapi.stacks import releases, stack
from swarm.manager.core.planning.drill import Drill
from swarm.manager.core.store import Store, is_down
from swarm.model.messages import copy_with
from tests.support.cores.small_cluster import SmallCluster
from tests.support.cores.verdicts import check_stack
from tests.support.dashboard.made_up_cluster import MadeUpCluster

BLOG = """
services:
  wordpress:
    image: swarm/demo
    hostname: release-1
    ports: ["8080:8000"]
    volumes: ["uploads:/uploads"]
    deploy:
      placement: {constraints: [node.id!=n2]}
      labels:
        traefik.enable: "true"
        traefik.http.routers.blog.rule: Host(`blog.example.com`)
  database:
    image: swarm/demo
    volumes: ["rows:/rows"]
    deploy: {placement: {constraints: [node.id==n2]}}
  newsletter:
    image: swarm/demo
    command: ["true"]
    deploy: {mode: replicated-job, labels: {swarm.schedule: "0 3 * * *"}}
volumes: {uploads: , rows: }
"""


class MadeUpBlog(SmallCluster):
    """The blog has five releases, and the first has put its two volumes on different nodes."""

    def __init__(self) -> None:
        super().__init__()
        # These nodes have no pools, so their data would always lack a standby.
        self.store_failover("off")
        for number in (1, 2, 3):
            self._add_manager(number)
        for number in range(1, 6):
            text = BLOG.replace("release-1", f"release-{number}").replace("8080", f"808{number}")
            request = deploy_request(read_pasted_stack("blog", text), prune=True)
            for spec in request.services if number > 1 else ():
                spec.task.placement.ClearField("constraints")
            self.request(stack.deploy(self.store, request, self.ids, self.now_ns, "ann")[0])
            self.pass_time(40)

    def _add_manager(self, number: int) -> None:
        member = api.Member(id=str(number), raft_id=number, node_id=f"n{number}")
        role = api.NODE_ROLE_MANAGER
        node = api.Node(role=role, spec={"role": role})
        node.status.address = f"192.0.2.{number}"
        self.add_node(member.node_id)
        self.change_node(member.node_id, lambda row: row.MergeFrom(node))
        self.propose(lambda draft: draft.create(member))

    def node_of(self, service: str) -> str:
        return self.running(self.store.service_by_name(service).id)[0].node_id

    def back_up(self) -> None:
        target = api.BackupTarget(id="t", name="offsite", is_default=True, schedule="manual")
        status = api.BackupStatus(last={"id": "b", "taken_at_ns": self.now_ns}, target_id=target.id)
        target.state_backup.CopyFrom(status)
        self.propose(lambda draft: draft.create(target))
        for dataset in [*map(copy_with, self.store.rows(api.Dataset))]:
            dataset.backup.CopyFrom(status)
            dataset.backup.last.volumes.extend(volume.name for volume in dataset.volumes)
            self.propose(lambda draft, dataset=dataset: draft.replace(dataset))

    def kill(self, node: str) -> None:
        self.silent.add(node)
        self.pass_time(60)

    def freeze(self) -> MadeUpCluster:
        return freeze_cluster(self, "blog")


def freeze_cluster(cluster: SmallCluster, stack_name: str) -> MadeUpCluster:
    """Return a manager that serves the present state, and the releases of one stack."""
    store = cluster.store
    made_up, tracker = MadeUpCluster(nodes=0, tasks=0, changes_per_s=0), ProblemTracker()
    list(tracker.refresh(store, cluster.now_ns))
    made_up.add_rows(store, tracker.list_problems(), _drill(cluster))
    made_up.reachable_by_manager = {node.id: not is_down(node) for node in store.nodes()}
    history = releases.history(store, stack_name, cluster.now_ns)
    made_up.answer_by_method["StackHistory"] = api.StackHistoryResponse(releases=history)
    made_up.answer_by_method["CheckHealth"] = check_stack(cluster, stack_name)
    return made_up


def _drill(cluster: SmallCluster) -> api.DrillResponse:
    copy = Store.from_image(cluster.store.snapshot(1, 1, api.ConfState()))
    drill = Drill(copy, api.DrillRequest(), cluster.ids, cluster.now_ns)
    drill.overview.losses.extend(x for x in map(drill.try_loss, drill.losses) if x.findings)
    return drill.overview
