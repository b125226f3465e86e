"""Simulated users who undo a stack's releases with their data, and who try previews of it."""

from __future__ import annotations

from collections.abc import Callable

from simulator.invariants import CheckedCluster
from simulator.invariants.previews import PREVIEW, STACK
from simulator.invariants.snapshots import is_awaited
from simulator.invariants.volumes import ORDERS
from simulator.workloads import specs, volumes
from simulator.workloads.client import Client
from simulator.workloads.goal_steps import OVERTIME_S, next_steps, running_tasks, wait_for
from simulator.workloads.snapshot_requests import (
    build_clone,
    build_restore,
    build_rollback,
    list_snapshots,
)
from simulator.workloads.stack_user import StackUser
from simulator.workloads.transfers import TARGET, add_target
from simulator.world import control
from simulator.world.containers import BROKEN_IMAGE, JOB_IMAGE
from simulator.world.loop import Wait, spawn
from simulator.world.remote_writes import SERVES, WRITES_TO
from swarm import api
from swarm.manager.core.controlapi.stacks import stack, stack_rollback
from swarm.manager.core.store import Ids, View
from swarm.model.failover import OFF
from swarm.model.services.settings import FAILOVER, SNAPSHOTS
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.transfers import has_ended

# This number names the user's client. No other client has it.
_CLIENT = 95
_WORKLOAD, _VERSION = "snapshots", "version"


class AppUser(StackUser):
    """Deploys a database, and a migration and an application that write to it over the network."""

    def __init__(self, cluster: CheckedCluster, name: str) -> None:
        super().__init__(cluster, name)
        self._checked = cluster
        self._version = self._database_version = 0
        self.database_labels: dict[str, str] = {}

    def deploy_release(self, *, is_broken: bool = False, data_from: str = "") -> control.Steps:
        rng, name = self._rng, self._name
        self._version += 1
        if rng.random() < 0.25:
            self._database_version = self._version
        database = self._new_spec("db", "image:0", SERVES, self._database_version)
        database.annotations.labels.update(self.database_labels)
        for source in (f"{name}_data", f"{name}_files"):
            database.task.container.mounts.add(
                type=api.MOUNT_TYPE_VOLUME, source=source, target=f"/{source}"
            )
        migration = self._new_spec("migrate", JOB_IMAGE, WRITES_TO, self._version)
        migration.replicated_job.total_completions = 1
        migration.task.restart.condition = api.RESTART_CONDITION_ON_FAILURE
        migration.ClearField("update")
        app = self._new_spec("app", "image:0", WRITES_TO, self._version)
        app.replicated.replicas = 2
        app.update.order = rng.choice((api.UPDATE_ORDER_STOP_FIRST, api.UPDATE_ORDER_START_FIRST))
        if rng.random() < 0.7:
            done = api.DEPENDENCY_CONDITION_COMPLETED
            app.depends_on.add(service_name=migration.annotations.name, condition=done)
        if is_broken:
            rng.choice((migration, app)).task.container.image = BROKEN_IMAGE
        services = [database, migration, app]
        return self._deploy(services, str(self._version), data_from=data_from)

    def _new_spec(self, name: str, image: str, role: str, version: int) -> api.ServiceSpec:
        spec = specs.new_spec(f"{self._name}_{name}", image)
        # The label ORDERS keeps the other clients from changing the service.
        spec.annotations.labels[ORDERS] = ""
        spec.task.container.labels.update({role: self._name, _VERSION: str(version)})
        spec.task.restart.delay_ns = spec.update.monitor_ns = NS_PER_SECOND // 2
        spec.update.failure_action = api.UPDATE_FAILURE_ACTION_CONTINUE
        return spec

    def is_serving(self, view: View) -> bool:
        """Return True if the newest release has a result, and the stack's tasks run."""
        has_result = all(one.HasField("result") for one in view.releases_of(self._name)[-1:])
        is_up = all(running_tasks(view, f"{self._name}_{name}") for name in ("db", "app"))
        return has_result and is_up and self.is_idle(view)

    def is_idle(self, view: View) -> bool:
        """Return True if the stack has no transfer, and waits for no snapshot."""
        transfers = (row for row in view.rows(api.Transfer) if row.owner.name == self._name)
        return all(map(has_ended, transfers)) and not any(map(is_awaited, self._list_data(view)))

    def _list_data(self, view: View) -> list[api.Dataset]:
        return [row for row in view.rows(api.Dataset) if row.owner.name == self._name]

    def _await_answers(self) -> control.Steps:
        while self._caller.has_open_write:
            yield 0.2


class PreviewUser(AppUser):
    def __init__(self, cluster: CheckedCluster) -> None:
        super().__init__(cluster, PREVIEW)

    def run(self, until: float) -> control.Steps:
        """Try previews until the time is up, and leave none that can't run."""
        cluster, rng = self._cluster, self._rng
        while cluster.loop.now < until + OVERTIME_S * (
            "preview removed" in cluster.goals.missing(_WORKLOAD)
        ):
            yield rng.uniform(1.0, 3.0)
            if (yield from self.create()):
                if rng.random() < 0.6:
                    yield from self.deploy_release(is_broken=rng.random() < 0.3)
                    yield rng.uniform(0.0, 3.0)
                yield from self.remove(has_run=True)
        yield from self._await_answers()
        yield from self.remove(has_run=False)

    def create(self) -> control.Steps:
        """Clone the data, and deploy on it. Return True if the preview has come to run."""
        cluster = self._cluster
        outcome = yield from self._write(build_clone(STACK, PREVIEW), "clones")
        if not isinstance(outcome, control.Done):
            return False
        yield from wait_for(cluster, self.is_idle)
        if not (yield from wait_for(cluster, self._list_data, 0.1)):
            return False
        yield from self.deploy_release(data_from=STACK)
        return (yield from wait_for(cluster, self.is_serving))

    def remove(self, *, has_run: bool) -> control.Steps:
        """Remove the preview's services, and then its volumes."""
        cluster = self._checked

        def is_stopped(view: View) -> bool:
            return not any(one.service_name.startswith(f"{PREVIEW}_") for one in view.tasks())

        def list_own(view: View) -> list[api.VolumePlace]:
            places = volumes.find_removable(view)
            return [one for one in places if one.name.startswith(f"{PREVIEW}_")]

        def build(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
            return stack.remove(view, PREVIEW, PREVIEW)[0]

        while isinstance((yield from self._write(build, "removes")), control.NotKnown):
            yield 0.2
        yield from wait_for(cluster, is_stopped)
        yield from volumes.remove_places(cluster, self._caller, list_own)
        if has_run and (yield from wait_for(cluster, lambda view: not self._list_data(view), 1.0)):
            cluster.goals.reach(_WORKLOAD, "preview removed")


class SnapshotUser(AppUser):
    """In a third of the seeds, the data has no standby, and a label asks for its snapshots."""

    def __init__(self, cluster: CheckedCluster) -> None:
        super().__init__(cluster, STACK)
        self._client = Client(cluster, _CLIENT)
        self._is_alone = self._rng.random() < 1 / 3

    def run(self, until: float) -> control.Steps:
        cluster, rng = self._checked, self._rng
        if cluster.scenario.workloads.isdisjoint({"transfers", "backups"}):
            yield from add_target(self._client, is_default=False, schedule="manual")
        yield from self._set_up()
        previews = spawn(cluster.loop, PreviewUser(cluster).run(until))
        action_by_step: dict[str, Callable[[], control.Steps]] = {
            "rolled back": self._survive_bad_release,
            "undone": self._undo_rollback,
            "restored": self._restore,
        }
        for step in next_steps(cluster, _WORKLOAD, rng, until):
            if step in action_by_step:
                yield from action_by_step[step]()
                yield from wait_for(cluster, self.is_serving, 4.0)
            else:
                yield from self._act_randomly() if cluster.loop.now < until else ()
                yield rng.expovariate(1.0)
            self._record_steps()
        yield Wait(previews.done)
        yield from self._leave_working()

    def _set_up(self) -> control.Steps:
        """Deploy the first release. If the label comes only with the next, the data must move."""
        has_label = self._rng.random() < 0.5
        if self._is_alone:
            self.database_labels[FAILOVER.label] = OFF
            self.database_labels |= {SNAPSHOTS.label: "true"} if has_label else {}
        yield from self.deploy_release()
        yield from wait_for(self._cluster, self.is_serving)
        self.database_labels |= {SNAPSHOTS.label: "true"} if self._is_alone or has_label else {}

    def _leave_working(self) -> control.Steps:
        """Deploy again only if the code is broken, because that could hide a stuck stack."""

        def is_good(view: View) -> bool:
            found = (view.current_spec(row.id) for row in view.services_of_stack(STACK))
            return [one.task.container.image == BROKEN_IMAGE for one in found] == [False] * 3

        while True:
            yield from self._await_answers()
            if (yield from wait_for(self._cluster, self.is_idle)) and not self._client.busy:
                found = yield from self._caller.read(is_good)
                if isinstance(found, control.Done) and found.answer:
                    return
                yield from self.deploy_release()

    def _record_steps(self) -> None:
        leader, goals = self._cluster.leader(), self._cluster.goals
        releases = leader.store.releases_of(STACK) if leader else ()
        numbers = {one.number for one in releases if one.with_data}
        if any(one.with_data and one.rollback_to + 1 in numbers for one in releases):
            goals.reach(_WORKLOAD, "undone")
        for row in leader.store.rows(api.Transfer) if leader else ():
            if row.backup.is_snapshot and row.backup.id and has_ended(row) and not row.error:
                goals.reach(_WORKLOAD, "rolled back" if row.HasField("rollback") else "restored")

    def _survive_bad_release(self) -> control.Steps:
        """Undo a release that is broken or that writes the wrong things, sometimes in two steps."""
        cluster, rng = self._cluster, self._rng
        to = self._find_newest().number
        yield from self.deploy_release(is_broken=rng.random() < 0.4)
        yield from wait_for(cluster, self.is_idle)
        yield rng.uniform(0.0, 3.0)
        if rng.random() < 0.3:
            yield from self._roll_back_code()
            yield rng.uniform(0.0, 2.0)
        if rng.random() < 0.4:
            yield from self._transfer()
            yield rng.uniform(0.0, 1.0)
        yield from self.roll_back(rng.choice((0, to)))
        if rng.random() < 0.3:
            yield rng.uniform(0.0, 3.0)
            yield from self.roll_back()
        yield from wait_for(cluster, self.is_idle)

    def _undo_rollback(self) -> control.Steps:
        newest = self._find_newest()
        if newest.with_data:
            outcome = yield from self.roll_back(newest.number - 1)
            if isinstance(outcome, control.Done):
                return
        yield from self._survive_bad_release()

    def _act_randomly(self) -> control.Steps:
        rng = self._rng
        actions: list[Callable[[], control.Steps]] = [
            lambda: self.deploy_release(is_broken=rng.random() < 0.3),
            lambda: self.roll_back(rng.randint(0, self._find_newest().number)),
            self._roll_back_code,
            self._restore,
            self._transfer,
        ]
        for action in rng.choices(actions, (3, 3, 1, 1, 2), k=rng.randint(1, 3)):
            yield from action()
            yield rng.choice((0.0, rng.uniform(0.0, 1.0)))

    def _find_newest(self) -> api.Release:
        leader = self._cluster.leader()
        return next(reversed(leader.store.releases_of(STACK) if leader else ()), api.Release())

    def roll_back(self, to: int = 0) -> control.Steps:
        return self._write(build_rollback(self._cluster, STACK, to), f"returns the data to {to}")

    def _roll_back_code(self) -> control.Steps:
        def build(view: View, ids: Ids, now_ns: int) -> api.Transaction:
            request = api.RollbackStackRequest(name=STACK)
            return stack_rollback.rollback(view, request, ids, now_ns, STACK)[0]

        return self._write(build, "rolls back")

    def _restore(self) -> control.Steps:
        """Restore a snapshot by its id, or by a time shortly after it."""
        cluster, rng = self._cluster, self._rng
        found = yield from wait_for(cluster, lambda view: list_snapshots(cluster, view, STACK), 0.1)
        if not found:
            return (yield from self.deploy_release())
        chosen = rng.choice(found)
        request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESTORE, name=STACK)
        if rng.random() < 0.5:
            request.backup_id = chosen.id
        else:
            request.at_ns = chosen.taken_at_ns + rng.randrange(3 * NS_PER_SECOND)
        return (yield from self._write(build_restore(cluster, request), "restores"))

    def _transfer(self) -> control.Steps:
        """Back the data up or move it. If its node is down, a move accepts the standby's copy."""
        request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_MOVE, name=STACK)
        if self._rng.random() < 0.4:
            request.kind, request.target = api.TRANSFER_KIND_BACKUP, TARGET
        else:
            machines = self._cluster.machines.values()
            pooled = [one.name for one in machines if one.containers.store.has_pool]
            request.to_node = self._rng.choice(["", *pooled])
            request.replace_silent = True
        return self._write(volumes.build_transfers(self._checked, request), "transfers")
