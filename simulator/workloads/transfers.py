"""A simulated user who backs up, restores, moves and copies volumes, and who drains their nodes."""

from __future__ import annotations

from collections.abc import Callable

from simulator.invariants import CheckedCluster
from simulator.invariants.volumes import ORDERS
from simulator.violation import Violation
from simulator.workloads import specs
from simulator.workloads.client import Client
from simulator.workloads.goal_steps import HAS_EFFECT, must_succeed, next_steps, wait_for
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
        actions += [self._back_up, self._cancel, self._drain, self._copy]
        action_by_step = {
            "backed up": self._back_up,
            "restored": self._restore,
            "moved": self._move,
            "copied": self._copy,
        }
        yield from client.insist(lambda: client.write("adds a target", _add_target))
        yield from client.insist(lambda: client.create_service(_new_ledger("*/6 * * * * *")))
        yield from client.create_service(new_volume_spec(_READER, "ledger-log", read_only=True))
        ended = spawn(
            self._cluster.loop, end_schedule(client, until - self._cluster.loop.now, _end_backups)
        )
        for step in next_steps(self._cluster, "transfers", rng, until):
            if step:
                if record := (yield from wait_for(self._cluster, _find_ledger, timeout_s=2.0)):
                    yield from action_by_step[step](record)
                    yield from wait_for(self._cluster, _is_ledger_free)
                continue
            leader = self._cluster.leader()
            if rows := list(leader.store.rows(api.VolumeRecord)) if leader is not None else []:
                yield from rng.choice(actions)(rng.choice(rows))
            yield rng.uniform(0.2, 1.5)
        yield Wait(ended.done)
        while client.busy:
            yield 0.2

    def _move(self, record: api.VolumeRecord) -> control.Steps:
        to_node = self._rng.choice(["", "", self._rng.choice(list(self._cluster.machines))])
        yield from self._start(transfers.new_move, api.TRANSFER_KIND_MOVE, record, to_node)

    def _back_up(self, record: api.VolumeRecord) -> control.Steps:
        yield from self._start(transfers.new_backup, api.TRANSFER_KIND_BACKUP, record, "")

    def _restore(self, record: api.VolumeRecord) -> control.Steps:
        def build(view: View, request: api.CreateTransferRequest, key: str) -> api.Transfer:
            target, name = transfers.Subject(view, request.volume, request.node).find_origin("")
            found = self._cluster.repositories.list_snapshots(target.name, name)
            request.backup_id = found[0].backup.id if found and takes_oldest else ""
            row = transfers.new_restore(view, request, key, [one.backup for one in found])
            present = view.get(api.VolumeRecord, record.id) or api.VolumeRecord()
            latest_id = (
                present.backup.last.id if found[-1].backup.id == present.backup.last.id else ""
            )
            wanted_id = request.backup_id or ("" if present.abandoned else latest_id)
            if wanted_id not in ("", row.backup.id):
                raise Violation(HAS_EFFECT, f"{record.id} gets {row.backup.id}, not {wanted_id}")
            return row

        takes_oldest = self._rng.random() < 0.3
        if not record.backup.HasField("last"):
            yield from self._back_up(record)
            yield 2.0
        to_node = self._rng.choice(["", "", self._rng.choice(list(self._cluster.machines))])
        yield from self._start(build, api.TRANSFER_KIND_RESTORE, record, to_node)

    def _copy(self, _record: api.VolumeRecord) -> control.Steps:
        """Copy the database's log, and start the database again a while later."""
        name = f"copy-{self._cluster.new_number()}"
        request = api.CreateTransferRequest(
            kind=api.TRANSFER_KIND_COPY, volume="ledger-log", as_name=name
        )

        def build(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
            return objects.create(transfers.new_copy(view, request, ids.new()), _LEDGER)

        yield from self._client.write(f"copies ledger-log to {name}", build)
        yield self._rng.uniform(2.0, 5.0)
        yield from self._client.write("starts the ledger", _start_ledger)

    def _start(
        self,
        new_row: Callable[[View, api.CreateTransferRequest, str], api.Transfer],
        kind: api.TransferKind.ValueType,
        record: api.VolumeRecord,
        to_node: str,
    ) -> control.Steps:
        request = api.CreateTransferRequest(
            kind=kind, volume=record.name, node=record.node_id, to_node=to_node
        )

        def build(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
            row = new_row(view, request, ids.new())
            if to_node not in ("", row.to_node_id):
                raise Violation(HAS_EFFECT, f"{record.id} goes to {row.to_node_id}, not {to_node}")
            return objects.create(row, _LEDGER)

        def is_valid(view: View) -> bool:
            is_idle = record == _find_ledger(view) and _is_ledger_free(view)
            is_in_place = kind == api.TRANSFER_KIND_RESTORE and not to_node
            can_restore = (
                is_in_place
                and record.backup.HasField("last")
                and has_one_series(self._cluster, record.name)
            )
            return (
                (can_restore or kind == api.TRANSFER_KIND_BACKUP)
                and is_idle
                and is_undisturbed(view, _LEDGER)
            )

        yield from self._client.write(
            f"{api.TransferKind.Name(kind).rpartition('_')[2].lower()}s {record.name}",
            must_succeed(build, is_valid),
        )

    def _cancel(self, record: api.VolumeRecord) -> control.Steps:
        yield from self._move(record)
        yield self._rng.uniform(0.0, 2.0)
        leader = self._cluster.leader()
        for row in list(leader.store.rows(api.Transfer)) if leader is not None else ():
            if not has_ended(row):
                yield from self._client.write(
                    "cancels",
                    lambda view, _i, _ns, key=row.id: transfers.cancel(view, key, _LEDGER),
                )

    def _drain(self, record: api.VolumeRecord) -> control.Steps:
        """Drain the volume's node for a while. Its moves may not have ended by then."""

        def drain(spec: api.NodeSpec) -> None:
            spec.availability = api.NODE_AVAILABILITY_DRAIN
            spec.drain.CopyFrom(api.DrainInTurn(max_unavailable=1, move_volumes=True))

        def activate(spec: api.NodeSpec) -> None:
            spec.availability = api.NODE_AVAILABILITY_ACTIVE

        self.changes_nodes = True
        yield from self._client.change_node(record.node_id, drain)
        yield self._rng.uniform(1.0, 4.0)
        yield from self._client.change_node(record.node_id, activate)
        while self._client.busy:
            yield 0.2
        self.changes_nodes = False


def end_schedule(client: Client, delay_s: float, build: control.Build) -> control.Steps:
    """End the scheduled backups after a delay, or the cluster would never come to rest."""
    yield max(0.0, delay_s)
    yield from client.insist(lambda: client.write("ends backups", build))


def has_one_series(cluster: CheckedCluster, name: str) -> bool:
    """Return False if a restore may ask which of a volume's backups the user means."""
    backups = (one.backup for one in cluster.repositories.history)
    return len({one.series for one in backups if name in one.volumes}) == 1


def is_undisturbed(view: View, prefix: str) -> bool:
    """Return True if there is no reason to refuse a transfer of the volumes with this prefix."""
    rows = [
        row
        for row in view.rows(api.VolumeRecord)
        if (row.service_name or row.name).startswith(prefix)
    ]
    return (
        view.incarnation == 1
        and all(row.created and not row.abandoned and view.node(row.node_id) for row in rows)
        and all(node.status.state == api.NODE_STATE_READY for node in view.nodes())
        and not any(row.HasField("quarantine") for row in view.services())
    )


def _find_ledger(view: View) -> api.VolumeRecord | None:
    rows = (row for row in view.rows(api.VolumeRecord) if row.name == "ledger-data")
    return next((row for row in rows if row.created and not row.abandoned), None)


def _is_ledger_free(view: View) -> bool:
    return all(row.ended_at_ns for row in view.rows(api.Transfer) if "ledger-log" in row.volumes)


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
