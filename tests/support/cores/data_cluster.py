"""A small cluster whose workers have disks and a bucket, for tests of what happens to data."""

from copy import deepcopy

from swarm import api
from swarm.manager.core.alerts.tracker import ProblemTracker
from swarm.manager.core.cluster import recovery
from swarm.manager.core.controlapi.data import (
    backup_targets,
    data_references,
    transfers,
    visible_data,
    volumes,
)
from swarm.manager.core.controlapi.stacks import stack, stack_rollback
from swarm.manager.core.controlapi.warnings.data_warnings import warn_of_data
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.mounts import volume_name
from swarm.manager.core.dispatcher.node_rows import NodeRows
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.requests import requests
from swarm.manager.core.store import Store
from swarm.manager.core.store.snapshot import StoreImage
from swarm.manager.core.transfers import steps
from swarm.model.messages import copy_with
from swarm.model.stacks.project_files import PATH_LABEL
from swarm.model.volumes import clean_path, has_scratch_volumes, is_folder
from tests.support.cores.small_cluster import SmallCluster
from tests.support.users import ROOT

PASSWORD = "the user's password"
HOUR_S = 3600
# Maps a volume's name to its rows.
Files = dict[str, list[str]]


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


def following(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Let the spec's first volume follow a project's files."""
    spec.task.container.mounts[0].volume_labels[PATH_LABEL] = "./site"
    return spec


def on_own_nodes(spec: api.ServiceSpec) -> api.ServiceSpec:
    spec.task.placement.max_replicas_per_node = 1
    return spec


def as_job(spec: api.ServiceSpec, count: int = 1) -> api.ServiceSpec:
    spec.replicated_job.max_concurrent = spec.replicated_job.total_completions = count
    return spec


def add_target(cluster, location: str = "s3:host/bucket", name: str = "offsite", **fields) -> None:
    request = api.CreateBackupTargetRequest(
        **{"name": name, "location": location, "password": PASSWORD} | fields
    )
    target = backup_targets.new_target(cluster.store, request, name)
    cluster.request(backup_targets.store_target(cluster.store, target, "user"))


class DataCluster(SmallCluster):
    """The workers a and b, the paused manager m, and the stack "g". Commands return warnings."""

    reports_data = True
    # These nodes have no pools, so their data would always lack a standby.
    failover = "off"

    def __init__(self) -> None:
        super().__init__()
        # These map a node's id and a generation's id to what the node has.
        self.manifests: dict[tuple[str, str], api.Dataset] = {}
        self.disks: dict[tuple[str, str], Files] = {}
        self.repositories: dict[str, list[api.VolumeBackup]] = {}
        # Steps with these actions don't end. The others succeed, or get these fields.
        self.held: set[str] = set()
        self.result_by_action: dict[str, dict] = {}
        self.done: list[tuple[str, api.VolumeStep]] = []
        self.warnings: list[str] = []
        # Tasks report these kinds for the paths that they mount.
        self.kind_by_path: dict[str, int] = {}
        self.files_by_backup: dict[str, Files] = {}
        self._result_by_step: dict[str, api.StepResult] = {}
        self._assigned_by_node: dict[str, tuple[object, api.DataAssignments]] = {}
        for name in "abm":
            self.add_node(name)
        self.set_availability("m", api.NODE_AVAILABILITY_PAUSE)
        self.propose(lambda draft: draft.create(api.Member(id="1", raft_id=1, node_id="m")))
        self.store_failover(self.failover)
        self.obey()

    # Commands

    def submit(self, transaction: api.Transaction) -> str:
        warnings = warn_of_data(self.store, transaction)
        attempts = requests.commit("", lambda: self.store, lambda: transaction, ROOT, self.now_ns)
        self.request(next(attempts))
        self.pass_time(12)
        return "\n".join(warnings)

    def deploy(self, *specs: api.ServiceSpec, name: str = "g", **fields) -> str:
        request = api.DeployStackRequest(name=name, services=specs, **fields)
        return self.submit(stack.deploy(self.store, request, self.ids, self.now_ns, "ann")[0])

    def deploy_unchecked(self, *specs: api.ServiceSpec) -> None:
        """Deploy specs that only an older release accepts, such as replicas with their own copy."""
        request = api.DeployStackRequest(name="g", services=specs)
        self.request(stack.deploy(self.store, request, self.ids, self.now_ns, "ann")[0])
        self.pass_time(12)

    def roll_back_to(self, release: int) -> str:
        request = api.RollbackStackRequest(name="g", to=release)
        return self.submit(
            stack_rollback.rollback(self.store, request, self.ids, self.now_ns, "")[0]
        )

    def down(self, name: str = "g") -> str:
        return self.submit(stack.remove(self.store, name, "ann")[0])

    def allow_leaving(self, *names: str, service: str = "g_db") -> None:
        request = api.LeaveVolumesRequest(service=service, names=names)
        self.submit(visible_data.allow_leaving(self.store, request, "ann"))

    def plan(self, kind: str, name: str = "g", **fields) -> list[api.Transfer]:
        number = api.TransferKind.Value(f"TRANSFER_KIND_{kind.upper()}")
        request = api.CreateTransferRequest(kind=number, name=name, **fields)
        owners = data_references.find_datasets(self.store, name)
        found = self.repositories.get(owners[0].owner.name if owners else name, [])
        planned, self.warnings = transfers.plan_transfers(self.store, request, self.ids, found)
        return planned

    def transfer(self, kind: str, name: str = "g", **fields) -> api.Transfer:
        """Run a request's transfers as far as they go, and return the first one's row."""
        planned = self.plan(kind, name, **fields)
        self.submit(transfers.store_transfers(self.store, planned, "ann"))
        return self.row_of(planned[0])

    def row_of(self, transfer: api.Transfer) -> api.Transfer:
        return self.store.get(api.Transfer, transfer.id)

    def release_steps(self) -> None:
        self.held.clear()
        self.pass_time(12)

    def cancel(self, transfer: api.Transfer) -> None:
        self.submit(transfers.cancel(self.store, transfer.id, "ann"))

    def remove_volume(self, name: str) -> None:
        dataset = self.dataset(name)
        place = {"name": name, "node_id": dataset.node_id, "generation_id": dataset.generation.id}
        volumes.check_free(self.store, [api.VolumePlace(**place)])
        del self.disks[dataset.node_id, dataset.generation.id][name]
        self.submit(volumes.forget(self.store, [api.VolumeRemoval(**place)], "ann"))

    def drain(self, name: str) -> None:
        def change(row: api.Node) -> None:
            row.spec.availability = api.NODE_AVAILABILITY_DRAIN
            row.spec.drain.CopyFrom(api.DrainInTurn(max_unavailable=1, move_volumes=True))

        self.change_node(name, change)
        self.pass_time(12)

    # Time and faults

    def skip_hours(self, hours: float) -> None:
        self.clock_set_s += hours * HOUR_S
        self.pass_time(2)

    def lose(self, name: str) -> None:
        self.say_goodbye(name)
        self.pass_time(10)

    def bring_back(self, name: str) -> None:
        self.revive(name)
        self.pass_time(12)

    def rejoin(self, old: str, new: str) -> None:
        """Let the disk of a node join as another node."""
        for table in (self.manifests, self.disks):
            table |= {(new, key): deepcopy(one) for (at, key), one in table.items() if at == old}
        self.add_node(new)
        self.pass_time(12)

    def save_state(self) -> StoreImage:
        return self.store.snapshot(self.index, self.term, api.ConfState())

    def recover(self, image: StoreImage, *, wait_s: float = 60) -> None:
        """Restore the managers' state. Silent nodes count as down after the wait."""
        begun = recovery.new_cluster(
            Store.from_image(image),
            index=self.index,
            term=self.term,
            member=api.Member(id=str(self.term), raft_id=self.term, node_id="m"),
            node=api.Node(id="m"),
            now_ns=self.now_ns,
        )
        self.store, self.index = Store.from_image(begun.image), begun.index
        self.fail_over()
        self.pass_time(wait_s)

    # Questions

    def task(self, name: str = "g_db") -> api.Task:
        return min(self.running(self.store.service_by_name(name).id), key=lambda t: t.node_id)

    def is_running(self, name: str = "g_db") -> bool:
        return bool(self.running(self.store.service_by_name(name).id))

    def why_pending(self, name: str = "g_db") -> str:
        return self.store.service_by_name(name).pending.message

    def rows(self, name: str = "g_db") -> list[str]:
        """Return the rows that the service sees at /d. Append to them to write."""
        task = self.task(name)
        spec = self._spec_of(task)
        mounts = (one for one in spec.task.container.mounts if clean_path(one.target) == "/d")
        names = [volume_name(task, spec, mount.source) for mount in mounts]
        (volume,) = (one for one in task.volumes if one.target == "/d" or one.name in names)
        return self.disks[task.node_id, volume.generation_id][volume.name]

    def dataset(self, volume: str = "g_data") -> api.Dataset:
        (dataset,) = rows.with_volume(self.store, volume)
        return dataset

    def list_places(self) -> list[tuple[str, str]]:
        """Return the node and the volumes of each dataset."""
        found = self.store.rows(api.Dataset)
        return sorted((row.node_id, " ".join(v.name for v in row.volumes)) for row in found)

    def list_generations(self, state: int = api.GENERATION_STATE_OLDER) -> list[api.GenerationView]:
        found = data_references.list_generations(self.store)
        return [shown for _, shown in found if shown.state == state]

    def list_problems(self) -> list[str]:
        tracker = ProblemTracker()
        list(tracker.refresh(self.store, self.now_ns))
        return [one.text for one in tracker.list_problems() if one.subject != "node"]

    def last_step(self, action: str) -> api.VolumeStep:
        return next(step for _, step in reversed(self.done) if step.HasField(action))

    # Workers

    def _spec_of(self, task: api.Task) -> api.ServiceSpec:
        return self.store.spec(task.service_id, task.revision) or api.ServiceSpec()

    def _lacks_declared(self, task: api.Task) -> bool:
        spec = self._spec_of(task)
        paths = [clean_path(one.target) for one in (*spec.task.container.mounts, *task.volumes)]
        declares = spec.task.container.image.startswith("db") and not has_scratch_volumes(spec)
        return declares and "/d" not in paths

    def _next_state(self, task: api.Task) -> int | None:
        state = super()._next_state(task)
        if state in (None, api.TASK_STATE_SHUTDOWN):
            return state
        if self._lacks_declared(task):
            return None if task.status.declared_paths else api.TASK_STATE_PREPARING
        keys = ((task.node_id, one.generation_id) for one in task.volumes if one.dataset_id)
        manifests = [self.manifests.get(key) for key in keys]
        is_active = all(
            one
            and not one.generation.is_retired
            and one.generation.incarnation == self.store.incarnation
            for one in manifests
        )
        return state if is_active else None

    def _add_data(self, task: api.Task, status: api.TaskStatus) -> None:
        if task.status.state < api.TASK_STATE_READY and not (
            api.TASK_STATE_READY <= status.state <= api.TASK_STATE_RUNNING
        ):
            status.declared_paths.extend(["/d"] if self._lacks_declared(task) else [])
            status.never_started = status.state > api.TASK_STATE_RUNNING
            return
        super()._add_data(task, status)
        sources = {mount.source for mount in self._spec_of(task).task.container.mounts}
        status.path_kinds.update({k: v for k, v in self.kind_by_path.items() if k in sources})
        status.data[:] = [name for name in status.data if name not in status.path_kinds]
        for volume in task.volumes:
            files = self.disks.get((task.node_id, volume.generation_id))
            if files is not None and status.state <= api.TASK_STATE_RUNNING:
                files.setdefault(volume.name, [])

    def obey(self, most: int = 10_000) -> int:
        done = 0
        while True:
            done += super().obey(most)
            nodes = [node.id for node in self.store.nodes() if node.id not in self.silent]
            if self.slow or not any(list(map(self._follow_assignments, nodes))):
                return done

    def _list_assignments(self, node_id: str) -> api.DataAssignments:
        """Return a node's assignments. They follow from the store, which rarely changes."""
        known, assigned = self._assigned_by_node.get(node_id, (None, api.DataAssignments()))
        if known != (state := (self.store, self.store.applied_index)):
            assigned = steps.assignments_of_node(self.store, node_id)
            self._assigned_by_node[node_id] = state, assigned
        return assigned

    def _follow_assignments(self, node_id: str) -> bool:
        """Do what an agent does with its data. Return True if that has changed anything."""
        assigned, before = self._list_assignments(node_id), dict(self.manifests)
        in_force = {row.generation.id: row for row in assigned.datasets}
        for key, row in in_force.items():
            self._activate(node_id, key, row)
        report = api.DataReport(incarnation=self.store.incarnation)
        for at, key in [one for one in self.manifests if one[0] == node_id]:
            if key in assigned.obsolete_ids:
                del self.manifests[at, key], self.disks[at, key]
            elif key not in in_force:
                report.generations.extend(self._withdraw(node_id, key))
        self._add_copies(node_id, report)
        node = self.store.node(node_id)
        description = copy_with(node.description)
        description.data.CopyFrom(report)
        del description.step_results[:]
        description.step_results.extend(
            filter(None, (self._run(node_id, s) for s in assigned.steps))
        )
        if description != node.description:
            writer = NodeRows(Quarantine())
            writer.record_heartbeat(api.NodeHeartbeat(node_id=node_id, description=description))
            self.propose(lambda draft: writer.write_rows(draft, (), self.now_ns))
        return description != node.description or before != self.manifests

    def _add_copies(self, node_id: str, report: api.DataReport) -> None:
        """Report what the node has as a standby. These nodes have no pools."""

    def _activate(self, node_id: str, key: str, row: api.Dataset) -> None:
        files, old = self.disks.setdefault((node_id, key), {}), self.manifests.get((node_id, key))
        for name, source in row.generation.takes.items() if old is None else ():
            if name in self.disks.get((node_id, source), ()):
                files[name] = self.disks[node_id, source].pop(name)
        if not (old and old.generation.is_retired):
            self.manifests[node_id, key] = row

    def _withdraw(self, node_id: str, key: str) -> list[api.Dataset]:
        manifest = self.manifests[node_id, key] = copy_with(self.manifests[node_id, key])
        if (manifest.node_id, manifest.generation.incarnation) == (node_id, self.store.incarnation):
            manifest.generation.is_retired = True
        if manifest.generation.is_retired:
            files = self.disks[node_id, key]
            gone = [one.name for one in manifest.volumes if one.device or one.name not in files]
            rows.drop_volumes(manifest, gone)
        return [manifest] if manifest.volumes else []

    def _run(self, node_id: str, step: api.VolumeStep) -> api.StepResult | None:
        action = step.WhichOneof("action")
        if step.id in self._result_by_step or steps.is_standing(step) or action in self.held:
            return self._result_by_step.get(step.id)
        result = api.StepResult(step_id=step.id, **self.result_by_action.get(action, {}))
        self._result_by_step[step.id] = result
        self.done.append((node_id, step))
        present, names = (
            self.disks.get((node_id, step.generation_id), {}),
            [v.name for v in step.volumes],
        )
        if result.error:
            return result
        if action in ("back_up", "back_up_state"):
            backup = result.backup
            backup.CopyFrom(step.back_up.backup)
            backup.id, backup.taken_at_ns = self.ids.new(), self.now_ns
            backup.volumes.extend(names)
            self.repositories.setdefault(getattr(step, action).repository.name, []).append(backup)
            self.files_by_backup[backup.id] = deepcopy(present)
        elif action == "download":
            files = self.files_by_backup[step.download.backup.id]
            pairs = zip(names, step.download.sources, strict=True)
            self.disks[node_id, step.next_id] = {name: [*files.get(old, ())] for name, old in pairs}
        elif action == "send":
            move = self.store.get(api.Transfer, step.transfer_id)
            sent = {name: [*present[name]] for name in names if name in present}
            self.disks[move.to_node_id, move.next_id] = sent
        elif action == "import_files":
            source = step.import_files.source
            if (node_id, source.partition("/")[0]) in self.disks:
                key, name = source.split("/")
                self.disks[node_id, step.next_id] = {names[0]: [*self.disks[node_id, key][name]]}
                return result
            is_outside = is_folder(source) or not step.import_files.is_in_dataset
            self.disks[node_id, step.next_id] = {
                names[0]: [source] if is_outside else [*present[source]]
            }
        return result


def cluster_with_rows(*mounts: str, replicas: int | None = 1) -> DataCluster:
    cluster = DataCluster()
    cluster.unnamed_data["g_db"] = ["/srv"]
    cluster.deploy(db(*mounts, replicas=replicas))
    for files in cluster.disks.values():
        for lines in files.values():
            lines.append("row")
    return cluster


def shop(*, target: bool = True) -> DataCluster:
    """Return a cluster whose stack has a row in g_data and a photo in g_files, both on node a."""
    cluster = DataCluster()
    if target:
        add_target(cluster, schedule="manual")
    cluster.deploy(*shop_specs())
    cluster.rows().append("row")
    cluster.rows("g_web").append("photo")
    return cluster


def shop_specs() -> list[api.ServiceSpec]:
    return [db("g_data:/d"), db("g_files:/d", name="g_web")]
