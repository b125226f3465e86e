"""A simulated user who has a default target, and backs up and restores a whole stack."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.store import Ids, View
from swarm.manager.core.validate import backup_targets, objects, resolve, transfers
from swarm.manager.core.validate.stack_backups import find_origins, new_stack_backup
from swarm.manager.core.validate.stack_restores import new_stack_restore
from swarm.model.messages import copy_with
from swarm.model.stacks import STACK_LABEL
from swarm.simulation.invariants import CheckedCluster
from swarm.simulation.workloads.client import Client
from swarm.simulation.workloads.transfers import new_volume_spec
from swarm.simulation.world import control

# This number names the user's client. No other client has it.
_CLIENT = 93
STACK, _TARGET = "blog", "vault"


class StackOwner:
    """Runs a database, and two web servers that share a repository but not their volumes."""

    def __init__(self, cluster: CheckedCluster) -> None:
        self._cluster = cluster
        self._rng = cluster.streams.of("stack backups")
        self._client = Client(cluster, _CLIENT)

    def run(self, until: float) -> control.Steps:
        rng, client = self._rng, self._client
        yield from self.set_up(rng.choice(["manual", "*/7 * * * * *"]))
        while self._cluster.loop.now < until:
            yield rng.uniform(0.5, 2.5)
            has_backups = bool(self._cluster.repositories.history)
            actions = [self.back_up, *([self.restore] * 2 + [self._cancel] if has_backups else ())]
            yield from rng.choice(actions)()
        while client.busy:
            yield 0.2
        # Scheduled backups must end, or the cluster would never come to rest.
        while isinstance((yield from client.write("ends backups", _end_backups)), control.NotKnown):
            yield 0.2

    def set_up(self, schedule: str) -> control.Steps:
        request = api.CreateBackupTargetRequest(
            name=_TARGET, location="s3:host/v", password="p" * 20, schedule=schedule, keep="last=2"
        )

        def add_target(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
            return objects.create(backup_targets.new_target(view, request, ids.new()), STACK)

        yield from self._client.write("adds a default target", add_target)
        for name, volume, replicas in (("db", "data", 1), ("web", "files{{.Task.Slot}}", 2)):
            spec = new_volume_spec(f"{STACK}_{name}", f"{STACK}_{volume}", read_only=False)
            spec.annotations.labels[STACK_LABEL], spec.replicated.replicas = STACK, replicas
            yield from self._client.create_service(spec)

    def back_up(self) -> control.Steps:
        request = api.CreateTransferRequest(stack=STACK)
        yield from self._client.write(
            "backs up the stack",
            lambda view, ids, _: objects.create_all(new_stack_backup(view, request, ids), STACK),
        )

    def restore(self) -> control.Steps:
        request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESTORE, stack=STACK)

        def build(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
            list_snapshots = self._cluster.repositories.list_snapshots
            found = {
                origin: [one.backup for one in list_snapshots(_TARGET, origin.repository)]
                for origin in find_origins(view, STACK, _TARGET)
            }
            return objects.create_all(new_stack_restore(view, request, ids, found), STACK)

        yield from self._client.write("restores the stack", build)

    def _cancel(self) -> control.Steps:
        yield from self._rng.choice([self.back_up, self.restore])()
        yield self._rng.uniform(0.0, 2.0)
        leader = self._cluster.leader()
        rows = leader.store.rows(api.Transfer) if leader is not None else ()
        if key := next((row.id for row in rows if row.stack and not row.ended_at_ns), ""):
            yield from self._client.write(
                "cancels", lambda view, _ids, _ns: transfers.cancel(view, key, STACK)
            )


def _end_backups(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
    target = resolve.find_object(view, api.BackupTarget, _TARGET)
    return backup_targets.store_target(view, copy_with(target, schedule="manual"), STACK)
