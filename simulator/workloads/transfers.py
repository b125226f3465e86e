"""A simulated user who backs up, restores, moves and imports volumes, and drains their nodes."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants import CheckedCluster
from simulator.invariants.volumes import ORDERS
from simulator.violation import Violation
from simulator.workloads import specs
from simulator.workloads.client import Client
from simulator.workloads.goal_steps import HAS_EFFECT, must_succeed, next_steps, wait_for
from simulator.workloads.volumes import build_transfers
from simulator.world import control
from simulator.world.loop import Wait, spawn
from swarm import api
from swarm.manager.core.controlapi import backup_targets, objects, resolve, service, transfers
from swarm.manager.core.store import Ids, View
from swarm.model.messages import copy_with
from swarm.model.services.modes import with_replicas
from swarm.model.services.settings import BACKUP, BACKUP_SCHEDULE
from swarm.model.transfers import has_ended

# This number names the user's client. No other client has it.
_CLIENT = 92
_TARGET, _LEDGER, _READER = "offsite", "ledger", "ledger-reader"


class TransferUser:
    """Runs a database with three volumes and a reader, but transfers other volumes too."""

    def __init__(self, cluster: CheckedCluster) -> None:
        self._cluster = cluster
        self._rng = cluster.streams.of("transfers")
        self._client = Client(cluster, _CLIENT)
        self.changes_nodes = False

    def run(self, until: float) -> control.Steps:
        rng, client = self._rng, self._client
        actions = [self._move, self._restore] * 2
        actions += [self._back_up, self._cancel, self._drain, self._import]
        action_by_step = {
            "backed up": self._back_up,
            "restored": self._restore,
            "moved": self._move,
            "imported": self._import,
        }
        yield from client.insist(lambda: client.write("adds a target", _add_target))
        yield from client.insist(lambda: client.create_service(_new_ledger("*/6 * * * * *")))
        yield from client.create_service(new_volume_spec(_READER, "ledger-log", read_only=True))
        ended = spawn(
            self._cluster.loop, end_schedule(client, until - self._cluster.loop.now, _end_backups)
        )
        for step in next_steps(self._cluster, "transfers", rng, until):
            if step:
                if dataset := (yield from wait_for(self._cluster, _find_ledger, timeout_s=2.0)):
                    yield from action_by_step[step](dataset)
                    yield from wait_for(self._cluster, _is_ledger_free)
                continue
            leader = self._cluster.leader()
            found = leader.store.rows(api.Dataset) if leader is not None else ()
            if rows := [row for row in found if row.node_id]:
                yield from rng.choice(actions)(rng.choice(rows))
            yield rng.uniform(0.2, 1.5)
        yield Wait(ended.done)
        while client.busy:
            yield 0.2

    def _draw_node(self) -> str:
        return self._rng.choice(["", "", self._rng.choice(list(self._cluster.machines))])

    def _move(self, dataset: api.Dataset) -> control.Steps:
        request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_MOVE, to_node=self._draw_node())
        return self._start(dataset, request)

    def _back_up(self, dataset: api.Dataset) -> control.Steps:
        return self._start(dataset, api.CreateTransferRequest(kind=api.TRANSFER_KIND_BACKUP))

    def _restore(self, dataset: api.Dataset) -> control.Steps:
        if not dataset.backup.HasField("last"):
            yield from self._back_up(dataset)
            yield 2.0
        request = api.CreateTransferRequest(
            kind=api.TRANSFER_KIND_RESTORE, to_node=self._draw_node(), replace_silent=True
        )
        found = self._cluster.repositories.list_snapshots(_TARGET, dataset.owner.name)
        request.backup_id = found[0].backup.id if found and self._rng.random() < 0.3 else ""
        if self._rng.random() < 0.3:
            request.volumes.append(dataset.volumes[0].name)
        yield from self._start(dataset, request)

    def _import(self, _dataset: api.Dataset) -> control.Steps:
        """Copy the database's log, and start the database again a while later."""
        name = f"copy-{self._cluster.new_number()}"
        request = api.CreateTransferRequest(
            kind=api.TRANSFER_KIND_IMPORT, name="ledger-log", as_name=name
        )
        yield from self._client.write(f"imports {name}", build_transfers(self._cluster, request))
        yield self._rng.uniform(2.0, 5.0)
        yield from self._client.write("starts the ledger", _start_ledger)

    def _start(self, dataset: api.Dataset, request: api.CreateTransferRequest) -> control.Steps:
        request.name, request.node = dataset.volumes[0].name, dataset.node_id
        is_restore = request.kind == api.TRANSFER_KIND_RESTORE

        def check(view: View, rows: Sequence[api.Transfer]) -> None:
            for row in rows:
                if request.to_node not in ("", row.to_node_id):
                    raise Violation(HAS_EFFECT, f"{request.name} goes to {row.to_node_id}")
                if is_restore:
                    check_chosen_backup(self._cluster, view, row, request.backup_id)

        def is_valid(view: View) -> bool:
            is_idle = dataset == _find_ledger(view) and _is_ledger_free(view)
            is_plain = not (request.to_node or request.volumes or request.backup_id)
            can_restore = is_restore and is_plain and has_one_series(self._cluster, dataset)
            is_possible = can_restore or request.kind == api.TRANSFER_KIND_BACKUP
            return is_possible and is_idle and is_undisturbed(view, dataset)

        what = f"{api.TransferKind.Name(request.kind).rpartition('_')[2].lower()}s {request.name}"
        build = build_transfers(self._cluster, request, check)
        return self._client.write(what, must_succeed(build, is_valid))

    def _cancel(self, dataset: api.Dataset) -> control.Steps:
        yield from self._rng.choice([self._move, self._restore])(dataset)
        yield self._rng.uniform(0.0, 2.0)
        leader = self._cluster.leader()
        for row in list(leader.store.rows(api.Transfer)) if leader is not None else ():
            if not has_ended(row):
                yield from self._client.write(
                    "cancels",
                    lambda view, _i, _ns, key=row.id: transfers.cancel(view, key, _LEDGER),
                )

    def _drain(self, dataset: api.Dataset) -> control.Steps:
        """Drain the dataset's node for a while. Its moves may not have ended by then."""

        def drain(spec: api.NodeSpec) -> None:
            spec.availability = api.NODE_AVAILABILITY_DRAIN
            spec.drain.CopyFrom(api.DrainInTurn(max_unavailable=1, move_volumes=True))

        def activate(spec: api.NodeSpec) -> None:
            spec.availability = api.NODE_AVAILABILITY_ACTIVE

        self.changes_nodes = True
        yield from self._client.change_node(dataset.node_id, drain)
        yield self._rng.uniform(1.0, 4.0)
        yield from self._client.change_node(dataset.node_id, activate)
        while self._client.busy:
            yield 0.2
        self.changes_nodes = False


def end_schedule(client: Client, delay_s: float, build: control.Build) -> control.Steps:
    """End the scheduled backups after a delay, or the cluster would never come to rest."""
    yield max(0.0, delay_s)
    yield from client.insist(lambda: client.write("ends backups", build))


def check_chosen_backup(
    cluster: CheckedCluster, view: View, restore: api.Transfer, asked_id: str
) -> None:
    """Check that a restore takes the backup that its user has named, or else the latest."""
    last_id = (view.get(api.Dataset, restore.dataset_id) or api.Dataset()).backup.last.id
    target = objects.require(view, api.BackupTarget, restore.target_id)
    listed = cluster.repositories.list_snapshots(target.name, restore.repository)
    wanted_id = asked_id or (last_id if last_id == listed[-1].backup.id else "")
    if wanted_id not in ("", restore.backup.id):
        raise Violation(
            HAS_EFFECT, f"{restore.owner.name} gets {restore.backup.id}, not {wanted_id}"
        )


def has_one_series(cluster: CheckedCluster, dataset: api.Dataset) -> bool:
    """Return False if there is no backup, or a restore may ask which one the user means."""
    backups = (one.backup for one in cluster.repositories.history)
    series = {one.series for one in backups if one.owner.name == dataset.owner.name}
    listed = (one.backup.id for one in cluster.repositories.list_all())
    return len(series) == 1 and dataset.backup.last.id in listed


def is_undisturbed(view: View, dataset: api.Dataset) -> bool:
    """Return True if there is no reason to refuse a transfer of the dataset."""
    return (
        view.incarnation == 1
        and view.node(dataset.node_id) is not None
        and all(volume.created for volume in dataset.volumes)
        and all(node.status.state == api.NODE_STATE_READY for node in view.nodes())
        and all(node.reported_incarnation == 1 for node in view.nodes())
        and not any(row.HasField("quarantine") for row in view.services())
    )


def _find_ledger(view: View) -> api.Dataset | None:
    rows = (row for row in view.rows(api.Dataset) if row.owner.name in (_LEDGER, _READER))
    return next((row for row in rows if any(one.created for one in row.volumes)), None)


def _is_ledger_free(view: View) -> bool:
    rows = view.rows(api.Transfer)
    return all(has_ended(row) for row in rows if row.owner.name in (_LEDGER, _READER))


def _add_target(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
    request = api.CreateBackupTargetRequest(
        name=_TARGET, location="s3:host/b", password="p" * 20, is_default=False
    )
    return objects.create(backup_targets.new_target(view, request, ids.new()), _LEDGER)


def _start_ledger(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
    row = resolve.service(view, _LEDGER)
    return service.update(view, row.id, 0, with_replicas(view.current_spec(row.id), 1), _LEDGER)


def _end_backups(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
    row = objects.require(view, api.Service, (view.service_by_name(_LEDGER) or api.Service()).id)
    spec = copy_with(view.current_spec(row.id))
    spec.annotations.labels[BACKUP_SCHEDULE.label] = "manual"
    return service.update(view, row.id, 0, spec, _LEDGER)


def _new_ledger(schedule: str) -> api.ServiceSpec:
    spec = new_volume_spec(_LEDGER, "ledger-data", "ledger-log", "", read_only=False)
    spec.annotations.labels.update({BACKUP.label: _TARGET, BACKUP_SCHEDULE.label: schedule})
    return spec


def new_volume_spec(name: str, *volumes: str, read_only: bool) -> api.ServiceSpec:
    spec = specs.new_spec(name)
    # The label keeps the other clients from changing the service.
    spec.annotations.labels[ORDERS] = ""
    for source in volumes:
        spec.task.container.mounts.add(
            type=api.MOUNT_TYPE_VOLUME, source=source, target=f"/v/{source}x", read_only=read_only
        )
    return spec
