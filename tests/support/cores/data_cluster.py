"""A small cluster whose workers have disks with volumes, for tests of what happens to data."""

from collections.abc import Callable

from swarm import api
from swarm.manager.core.controlapi import stack, stack_rollback, volume_choices
from swarm.manager.core.controlapi.data_warnings import warn_of_data
from swarm.manager.core.requests import requests
from swarm.manager.core.transfers.expiry import discard_steps
from swarm.model.messages import copy_with
from swarm.worker.core.run import NodeFacts, task_run
from swarm.worker.runtime.mounts import container_mounts, volume_targets
from tests.support.cores.small_cluster import SmallCluster
from tests.support.users import ROOT


def db(*mounts: str, name: str = "g_db", replicas: int | None = 1) -> api.ServiceSpec:
    """Return a spec whose image declares the volume /d. A mount is [SOURCE:]TARGET[:SUBPATH]."""
    spec = SmallCluster.spec(replicas, "db")
    spec.annotations.name = name
    for mount in mounts:
        source, target, subpath, *_ = f"{mount}:".split(":") if ":" in mount else ("", mount, "")
        kind = api.MOUNT_TYPE_BIND if source.startswith("/") else api.MOUNT_TYPE_VOLUME
        spec.task.container.mounts.add(
            type=kind, source=source, target=target, volume_subpath=subpath
        )
    return spec


class DataCluster(SmallCluster):
    """Two nodes and the stack "g". Each command returns its warnings."""

    def __init__(self) -> None:
        super().__init__()
        # Maps a node's id and a volume's name to the rows in that volume.
        self.disks: dict[tuple[str, str], list[str]] = {}
        # If False, the workers report no paths, which the managers treat like invalid ones.
        self.reports_targets = True
        self.add_node("a")
        self.add_node("b")

    def submit(self, transaction: api.Transaction) -> str:
        warnings = warn_of_data(self.store, transaction)
        attempts = requests.commit("", lambda: self.store, lambda: transaction, ROOT, self.now_ns)
        self.request(next(attempts))
        self.pass_time(12)
        return "\n".join(warnings)

    def deploy(self, *specs: api.ServiceSpec, name: str = "g", **fields) -> str:
        request = api.DeployStackRequest(name=name, services=specs, **fields)
        return self.submit(stack.deploy(self.store, request, self.ids, self.now_ns, "ann")[0])

    def roll_back_to(self, release: int) -> str:
        request = api.RollbackStackRequest(name="g", to=release)
        return self.submit(
            stack_rollback.rollback(self.store, request, self.ids, self.now_ns, "")[0]
        )

    def down(self) -> str:
        return self.submit(stack.remove(self.store, "g", "ann")[0])

    def choose(self, name: str, **fields) -> None:
        request = api.ChooseVolumesRequest(names=[name], force=True, **fields)
        self.submit(volume_choices.choose(self.store, request, "ann"))

    def skip_days(self, days: float) -> None:
        self.clock_set_s += days * 24 * 3600
        self.pass_time(2)

    def change_records(self, change: Callable[[api.VolumeRecord], object]) -> None:
        for record in [*map(copy_with, self.store.rows(api.VolumeRecord))]:
            change(record)
            self.propose(lambda draft, record=record: draft.replace(record))

    def task(self, name: str = "g_db") -> api.Task:
        return min(self.running(self.store.service_by_name(name).id), key=lambda t: t.node_id)

    def rows(self, name: str = "g_db") -> list[str]:
        """Return the rows that the service sees at /d. Append to them to write."""
        task = self.task(name)
        (volume,) = (one for one, target in self._targets_of(task).items() if target == "/d")
        return self.disks[task.node_id, volume]

    def _targets_of(self, task: api.Task) -> dict[str, str]:
        spec = copy_with(self.store.spec(task.service_id, task.revision))
        spec.task.container.ClearField("secrets")
        run = task_run(task, spec, NodeFacts(task.node_id))
        return volume_targets(container_mounts(run, {"Volumes": {"/d": {}}}))

    def _add_data(self, task: api.Task, status: api.TaskStatus) -> None:
        targets = self._targets_of(task)
        status.data.extend([*targets, *self.unnamed_data.get(task.service_name, ())])
        status.targets.update(targets if self.reports_targets else {})
        for name in targets:
            self.disks.setdefault((task.node_id, name), [])

    def obey(self, most: int = 10_000) -> int:
        done = super().obey(most)
        for node in [node for node in self.store.nodes() if node.id not in self.silent]:
            changed = copy_with(node)
            del changed.description.step_results[:]
            for step in discard_steps(self.store, node.id):
                result = changed.description.step_results.add(step_id=step.id)
                if step.discard.only_if_empty and self.disks.get((node.id, step.volumes[0])):
                    result.error = "The volume has files."
                else:
                    self.disks.pop((node.id, step.volumes[0]), None)
            if changed != node:
                self.propose(lambda draft, changed=changed: draft.replace(changed))
        return done


def cluster_with_rows(*mounts: str, replicas: int | None = 1) -> DataCluster:
    cluster = DataCluster()
    cluster.unnamed_data["g_db"] = ["/srv"]
    cluster.deploy(db(*mounts, replicas=replicas))
    for rows in cluster.disks.values():
        rows.append("row")
    return cluster


def as_job(spec: api.ServiceSpec, count: int = 1) -> api.ServiceSpec:
    spec.replicated_job.max_concurrent = spec.replicated_job.total_completions = count
    return spec
