"""A simulated user who has a default target, and backs up and restores a whole stack."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants import CheckedCluster
from simulator.invariants.volumes import REPLACING_KINDS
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
    check_chosen_backup,
    end_schedule,
    has_one_series,
    is_undisturbed,
    new_volume_spec,
)
from simulator.workloads.volumes import build_transfers
from simulator.world import control
from simulator.world.containers import DATABASE_IMAGE, JOB_IMAGE
from simulator.world.loop import Wait, spawn
from simulator.world.manager_host import ManagerHost
from swarm import api
from swarm.manager.core.controlapi import backup_targets, objects, resolve
from swarm.manager.core.store import Ids, StoreChange, View
from swarm.model.messages import copy_with
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.transfers import has_ended

# This number names the user's client. No other client has it.
_CLIENT = 93
STACK, _TARGET, _MIGRATION = "blog", "vault", "blog_migrate"
_SERVERS = ("blog_db", "blog_cache", "blog_web")
_VOLUMES = ["blog_cache.data", "blog_data", "blog_files"]


class StackOwner:
    """Runs a database, a cache whose image declares a volume, a migration and a web server."""

    def __init__(self, cluster: CheckedCluster) -> None:
        self._cluster = cluster
        self._rng = cluster.streams.of("stack backups")
        self._client = Client(cluster, _CLIENT)
        # The migration's tasks that existed when the data was last replaced.
        self._outdated_ids: set[str] = set()
        self._node_by_dataset_id: dict[str, str] = {}
        cluster.invariants.watchers.append(self._watch_changes)
        cluster.checks_at_rest.append(self._find_problem)

    def run(self, until: float) -> control.Steps:
        rng, client = self._rng, self._client
        yield from self._set_up(rng.choice(["manual", "*/7 * * * * *"]))
        ended = spawn(
            self._cluster.loop, end_schedule(client, until - self._cluster.loop.now, _end_backups)
        )
        action_by_step = {
            "backed up": self._back_up,
            "restored": self._restore,
            "returned": self._return,
        }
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
            yield from rng.choice([self._back_up, self._restore, self._restore, self._return])()
        yield Wait(ended.done)
        while client.busy:
            yield 0.2

    def _set_up(self, schedule: str) -> control.Steps:
        request = api.CreateBackupTargetRequest(
            name=_TARGET, location="s3:host/v", password="p" * 20, schedule=schedule, keep="last=2"
        )

        def add_target(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
            return objects.create(backup_targets.new_target(view, request, ids.new()), STACK)

        client = self._client
        yield from client.insist(lambda: client.write("adds a default target", add_target))
        db, cache, web, migration = [
            new_volume_spec(_SERVERS[0], "blog_data", read_only=False),
            new_volume_spec(_SERVERS[1], read_only=False),
            new_volume_spec(_SERVERS[2], "blog_files", read_only=False),
            new_volume_spec(_MIGRATION, read_only=False),
        ]
        cache.task.container.image, migration.task.container.image = DATABASE_IMAGE, JOB_IMAGE
        migration.replicated_job.total_completions = 1
        web.depends_on.add(service_name=_MIGRATION, condition=api.DEPENDENCY_CONDITION_COMPLETED)
        for spec in (db, cache, migration, web):
            spec.annotations.labels[STACK_LABEL] = STACK
            yield from client.insist(lambda spec=spec: client.create_service(copy_with(spec)))

    def _back_up(self) -> control.Steps:
        def check(view: View, rows: Sequence[api.Transfer]) -> None:
            if _is_ready(view) and len(rows) != len(_list_datasets(view)):
                raise Violation(HAS_EFFECT, "the stack's backup leaves out a dataset")

        request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_BACKUP, name=STACK)
        build = build_transfers(self._cluster, request, check)
        return self._client.write("backs up the stack", must_succeed(build, _is_ready))

    def _restore(self) -> control.Steps:
        def check(view: View, rows: Sequence[api.Transfer]) -> None:
            names = sorted(volume.name for row in rows for volume in row.volumes)
            if self._can_restore(view) and names != _VOLUMES:
                raise Violation(HAS_EFFECT, f"a restore of the whole stack has only {names}")
            for row in rows:
                check_chosen_backup(self._cluster, view, row, "")

        request = api.CreateTransferRequest(
            kind=api.TRANSFER_KIND_RESTORE, name=STACK, replace_silent=True
        )
        build = build_transfers(self._cluster, request, check)
        return self._client.write("restores the stack", must_succeed(build, self._can_restore))

    def _can_restore(self, view: View) -> bool:
        return _is_ready(view) and all(
            has_one_series(self._cluster, row) and list(row.backup.last.volumes) == _VOLUMES
            for row in _list_datasets(view)
        )

    def _return(self) -> control.Steps:
        leader = self._cluster.leader()
        nodes = leader.store.nodes() if leader is not None else ()
        older = [(node, row) for node in nodes for row in node.description.data.generations]
        if not (own := [(node, row) for node, row in older if row.owner.name == STACK]):
            return self._restore()
        node, row = self._rng.choice(own)
        request = api.CreateTransferRequest(
            kind=api.TRANSFER_KIND_RETURN, name=row.generation.id, node=node.id, replace_silent=True
        )
        return self._client.write("returns", build_transfers(self._cluster, request))

    def _watch_changes(self, changes: Sequence[StoreChange]) -> None:
        mirror = self._cluster.invariants.mirror
        for change in changes:
            match change.old, change.new:
                case api.Transfer(ended_at_ns=0), api.Transfer(error="") as new if has_ended(new):
                    if new.owner.name == STACK and new.kind in REPLACING_KINDS:
                        created = {one.row.id for one in changes if one.old is None}
                        self._outdated_ids = mirror.task_by_id.keys() - created
                case _, api.Dataset() as new if new.owner.name == STACK:
                    self._check_together(new, is_new=change.old is None)
                case api.Dataset() as old, None:
                    self._node_by_dataset_id.pop(old.id, None)
                case _:
                    pass

    def _check_together(self, dataset: api.Dataset, *, is_new: bool) -> None:
        """Check that the stack gets another dataset only if a user has closed the first's node."""
        for node_id in self._node_by_dataset_id.values() if is_new else ():
            rows = self._cluster.invariants.mirror.nodes.get(node_id, ())
            if all(row.spec.availability == api.NODE_AVAILABILITY_ACTIVE for row in rows):
                detail = f"{STACK} has data on {node_id}, and gets more on {dataset.node_id}"
                raise Violation("a stack without constraints has one dataset", detail)
        self._node_by_dataset_id[dataset.id] = dataset.node_id

    def _find_problem(self, leader: ManagerHost) -> str | None:
        service = leader.store.service_by_name(_MIGRATION)
        tasks = leader.store.tasks_of_service(service.id) if service is not None else ()
        completed = {task.id for task in tasks if task.status.state == api.TASK_STATE_COMPLETE}
        if completed and completed <= self._outdated_ids:
            return "the migration hasn't run since the data was replaced"
        return None


def _list_datasets(view: View) -> list[api.Dataset]:
    return [row for row in view.rows(api.Dataset) if row.owner.name == STACK]


def _is_running(view: View) -> bool:
    return all(running_tasks(view, name) for name in _SERVERS)


def _is_free(view: View) -> bool:
    return all(has_ended(row) for row in view.rows(api.Transfer) if row.owner.name == STACK)


def _is_ready(view: View) -> bool:
    is_calm = all(is_undisturbed(view, row) for row in _list_datasets(view))
    return _is_running(view) and _is_free(view) and is_calm


def _end_backups(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
    target = resolve.find_object(view, api.BackupTarget, _TARGET)
    return backup_targets.store_target(view, copy_with(target, schedule="manual"), STACK)
