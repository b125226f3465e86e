"""A simulated user who has a default target, and backs up and restores a whole stack."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants import CheckedCluster
from simulator.violation import Violation
from simulator.workloads.client import Client
from simulator.workloads.goal_steps import (
    HAS_EFFECT,
    must_succeed,
    next_steps,
    running_tasks,
    wait_for,
)
from simulator.workloads.transfers import (
    end_schedule,
    has_one_series,
    is_undisturbed,
    new_volume_spec,
)
from simulator.world import control
from simulator.world.loop import Wait, spawn
from swarm import api
from swarm.manager.core.controlapi import backup_targets, objects, resolve, transfers
from swarm.manager.core.controlapi.stack_backups import find_origins, new_stack_backup
from swarm.manager.core.controlapi.stack_restores import new_stack_restore, new_stack_undo
from swarm.manager.core.store import Ids, View
from swarm.model.messages import copy_with
from swarm.model.stacks.stacks import STACK_LABEL

# This number names the user's client. No other client has it.
_CLIENT = 93
STACK, _TARGET = "blog", "vault"
_VOLUMES = ["blog_data", "blog_files1", "blog_files2"]


class StackOwner:
    """Runs a database, and two web servers that share a repository but not their volumes."""

    def __init__(self, cluster: CheckedCluster) -> None:
        self._cluster = cluster
        self._rng = cluster.streams.of("stack backups")
        self._client = Client(cluster, _CLIENT)

    def run(self, until: float) -> control.Steps:
        rng, client = self._rng, self._client
        yield from self.set_up(rng.choice(["manual", "*/7 * * * * *"]))
        ended = spawn(
            self._cluster.loop, end_schedule(client, until - self._cluster.loop.now, _end_backups)
        )
        action_by_step = {"backed up": self.back_up, "restored": self.restore, "undone": self._undo}
        missing = self._cluster.goals.missing("stack_backups")
        for step in next_steps(self._cluster, "stack_backups", rng, until):
            if step:
                yield from wait_for(self._cluster, _is_running, timeout_s=2.0)
                yield from action_by_step[step]()
                yield from wait_for(
                    self._cluster,
                    lambda view, step=step: step not in missing or _is_free(view),
                    timeout_s=12.0,
                )
                continue
            yield rng.uniform(0.5, 2.5)
            has_backups = bool(self._cluster.repositories.history)
            actions = [self.back_up, *([self.restore] * 2 + [self._cancel] if has_backups else ())]
            yield from rng.choice(actions)()
        yield Wait(ended.done)
        while client.busy:
            yield 0.2

    def set_up(self, schedule: str) -> control.Steps:
        request = api.CreateBackupTargetRequest(
            name=_TARGET, location="s3:host/v", password="p" * 20, schedule=schedule, keep="last=2"
        )

        def add_target(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
            return objects.create(backup_targets.new_target(view, request, ids.new()), STACK)

        client = self._client
        yield from client.insist(lambda: client.write("adds a default target", add_target))
        for name, volume, replicas in (("db", "data", 1), ("web", "files{{.Task.Slot}}", 2)):
            spec = new_volume_spec(f"{STACK}_{name}", f"{STACK}_{volume}", read_only=False)
            spec.annotations.labels[STACK_LABEL], spec.replicated.replicas = STACK, replicas
            yield from client.insist(lambda spec=spec: client.create_service(copy_with(spec)))

    def back_up(self) -> control.Steps:
        request = api.CreateTransferRequest(stack=STACK)

        def build(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
            rows = new_stack_backup(view, request, ids)
            if _is_ready(view):
                _check_covers(rows)
            return objects.create_all(rows, STACK)

        yield from self._client.write("backs up the stack", must_succeed(build, _is_ready))

    def restore(self) -> control.Steps:
        request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESTORE, stack=STACK)
        names_backup = self._rng.random() < 0.3

        def build(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
            list_snapshots = self._cluster.repositories.list_snapshots
            found = {
                origin: [one.backup for one in list_snapshots(_TARGET, origin.repository)]
                for origin in find_origins(view, STACK, _TARGET)
            }
            request.backup_id = max(_list_whole_ids(view), default="") if names_backup else ""
            rows = new_stack_restore(view, request, ids, found)
            [set_id, *others] = sorted({row.backup.part.set_id for row in rows})
            if others or not self._cluster.repositories.is_whole(set_id):
                raise Violation(HAS_EFFECT, f"the restore takes the incomplete backup {set_id}")
            if self._can_restore(view):
                _check_covers(rows)
                if {set_id} != _list_whole_ids(view):
                    raise Violation(HAS_EFFECT, f"backup {set_id} isn't the latest whole one")
            return objects.create_all(rows, STACK)

        yield from self._client.write("restores the stack", must_succeed(build, self._can_restore))

    def _can_restore(self, view: View) -> bool:
        ids = _list_whole_ids(view)
        is_clear = all(has_one_series(self._cluster, name) for name in _VOLUMES)
        return is_clear and _is_ready(view) and len(ids) == 1 and all(ids)

    def _undo(self) -> control.Steps:
        request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESTORE, stack=STACK, undo=True)

        def build(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
            kept = [
                api.KeptFolder(id=key, volumes=volumes, node_id=name)
                for name, machine in self._cluster.machines.items()
                for key, volumes in machine.agent.steps.replaced.items()
                if volumes
            ]
            return objects.create_all(new_stack_undo(view, request, ids, kept), STACK)

        if isinstance(
            (yield from self._client.write("undoes the restore", build)), control.Refused
        ):
            yield from self.restore()

    def _cancel(self) -> control.Steps:
        yield from self._rng.choice([self.back_up, self.restore])()
        yield self._rng.uniform(0.0, 2.0)
        leader = self._cluster.leader()
        rows = leader.store.rows(api.Transfer) if leader is not None else ()
        if key := next((row.id for row in rows if row.stack and not row.ended_at_ns), ""):
            yield from self._client.write(
                "cancels", lambda view, _ids, _ns: transfers.cancel(view, key, STACK)
            )


def _check_covers(rows: Sequence[api.Transfer]) -> None:
    if (names := sorted(name for row in rows for name in row.volumes)) != _VOLUMES:
        raise Violation(HAS_EFFECT, f"a transfer of the whole stack has the volumes {names}")


def _is_running(view: View) -> bool:
    return [len(running_tasks(view, f"{STACK}_{name}")) for name in ("db", "web")] == [1, 2]


def _is_free(view: View) -> bool:
    return all(row.ended_at_ns for row in view.rows(api.Transfer) if {*row.volumes} & {*_VOLUMES})


def _is_ready(view: View) -> bool:
    return _is_running(view) and _is_free(view) and is_undisturbed(view, STACK)


def _list_whole_ids(view: View) -> set[str]:
    return {row.backup.whole_set_id for row in view.rows(api.VolumeRecord) if row.name in _VOLUMES}


def _end_backups(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
    target = resolve.find_object(view, api.BackupTarget, _TARGET)
    return backup_targets.store_target(view, copy_with(target, schedule="manual"), STACK)
