"""Start backups, restores and moves in a `SmallCluster`, and play the agents' part in them."""

from swarm import api
from swarm.manager.core.alerts.tracker import ProblemTracker
from swarm.manager.core.controlapi import backup_targets, objects, transfers
from swarm.manager.core.controlapi.stack_backups import Origin, find_origins, new_stack_backup
from swarm.manager.core.controlapi.stack_restores import new_stack_restore
from swarm.manager.core.transfers import steps
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.coverage import judge_coverage
from swarm.model.transfers import barrier_report_id
from tests.support.cores.data_cluster import DataCluster, db
from tests.support.cores.placement import DRAIN, have

PASSWORD = "the user's password"
HOUR_S = 3600
NEW_ROW_BY_KIND = {
    "backup": transfers.new_backup,
    "move": transfers.new_move,
    "copy": transfers.new_copy,
}
BACKUP_KIND, RESTORE = api.TRANSFER_KIND_BACKUP, api.TRANSFER_KIND_RESTORE


def add_target(cluster, location: str, name: str = "offsite", **fields) -> None:
    fields = {
        "name": name,
        "location": location,
        "password": PASSWORD,
        "is_default": False,
    } | fields
    request = api.CreateBackupTargetRequest(**fields)
    cluster.request(objects.create(backup_targets.new_target(cluster.store, request, name), "user"))


def begin(cluster, kind: str, volume: str = "data", found=(), **fields) -> str:
    key = cluster.ids.new()
    number = api.TransferKind.Value(f"TRANSFER_KIND_{kind.upper()}")
    request = api.CreateTransferRequest(kind=number, volume=volume, **fields)
    if kind == "restore":
        row = transfers.new_restore(cluster.store, request, key, found)
    else:
        row = NEW_ROW_BY_KIND[kind](cluster.store, request, key)
    cluster.request(objects.create(row, "user"))
    return key


def list_steps(cluster) -> dict[str, tuple[str, api.VolumeStep]]:
    """Map the action of each step that has to end to its node and the step."""
    found = (
        one
        for row in cluster.store.rows(api.Transfer)
        for one in steps.steps_of(cluster.store, row)
    )
    return {one[1].WhichOneof("action"): one for one in found if not steps.is_standing(one[1])}


def answer(cluster, node: str, step: api.VolumeStep, error: str = "") -> None:
    result = api.StepResult(step_id=step.id, error=error, backup=api.VolumeBackup(id=step.id))
    cluster.change_node(node, lambda row: row.description.step_results.append(result))
    cluster.obey()


def work(cluster, until: str = "") -> list[str]:
    """Let steps succeed until one has the action `until`, and return their actions."""
    done: list[str] = []
    while found := [one for one in list_steps(cluster).items() if one[1][0] not in cluster.silent]:
        action, (node, step) = found[0]
        if action == until:
            break
        answer(cluster, node, step)
        done.append(action)
    return done


def row_of(cluster, key: str) -> api.Transfer:
    return cluster.store.get(api.Transfer, key)


def list_problems(cluster) -> list[str]:
    tracker = ProblemTracker()
    list(tracker.refresh(cluster.store, cluster.now_ns))
    return [problem.text for problem in tracker.list_problems() if problem.subject != "node"]


def skip_hours(cluster, hours: float) -> None:
    cluster.clock_set_s += hours * HOUR_S
    cluster.obey()


def drain_with_volumes(cluster, node: str) -> None:
    def change(row: api.Node) -> None:
        row.spec.availability = DRAIN
        row.spec.drain.CopyFrom(api.DrainInTurn(max_unavailable=1, move_volumes=True))

    cluster.change_node(node, change)
    cluster.obey()


def store_with_targets(*specs: api.ServiceSpec):
    """Return the store of a cluster with these services and two targets."""
    cluster = DataCluster()
    cluster.unnamed_data["g_db"] = ["/srv"]
    add_target(cluster, "s3:host/bucket", is_default=True)
    add_target(cluster, "s3:host/other", "second")
    have(cluster, "b", "found")
    cluster.deploy(*specs)
    return cluster.store


def backup_status(last: api.VolumeBackup, **fields) -> api.BackupStatus:
    fields = {"target_name": "second", "repository": "old", "last": last} | fields
    return api.BackupStatus(target_id=fields["target_name"], **fields)


class Blog(DataCluster):
    """The stack "g" has g_data on node a and g_files on b. The test plays the agents' part."""

    def __init__(self) -> None:
        super().__init__()
        self.add_node("c")
        self.set_availability("c", api.NODE_AVAILABILITY_PAUSE)
        self.propose(lambda draft: draft.create(api.Member(id="1", raft_id=1, node_id="c")))
        self.listed: dict[str, list[api.VolumeBackup]] = {}
        self.deploy_blog()

    def deploy_blog(self, **labels: str) -> str:
        """Deploy the stack. The labels are those of the database."""
        database = db("g_data:/d")
        database.annotations.labels.update(labels)
        return self.deploy(database, db("g_files:/d", name="g_web"))

    def list_steps(self) -> list[tuple[str, api.VolumeStep]]:
        rows = self.store.rows(api.Transfer)
        found = (one for row in rows for one in steps.steps_of(self.store, row))
        return [
            (node, step)
            for node, step in found
            if not (steps.is_standing(step) or node in self.silent or step.id in self.results)
        ]

    @property
    def results(self) -> dict[str, api.StepResult]:
        return {r.step_id: r for node in self.store.nodes() for r in node.description.step_results}

    def obey(self, most: int = 10_000) -> int:
        return super(DataCluster, self).obey(most)  # DataCluster would forget the steps' results.

    def answer(self, node: str, result: api.StepResult) -> None:
        def replace_result(row: api.Node) -> None:
            others = [r for r in row.description.step_results if r.step_id != result.step_id]
            del row.description.step_results[:]
            row.description.step_results.extend([*others, result])

        self.change_node(node, replace_result)
        self.obey()

    def work(self, *, skip=lambda _node, _step: False, **fields) -> None:
        """Let all steps succeed, except those to skip. `fields` are added to each result."""
        progress = True
        while progress:
            progress = any(
                self._advance(node, step, fields)
                for node, step in self.list_steps()
                if not skip(node, step)
            )

    def _advance(self, node: str, step: api.VolumeStep, fields) -> bool:
        barrier, key = step.back_up.barrier, barrier_report_id(step.id)
        if step.back_up.HasField("barrier") and barrier.stage < api.BACKUP_STAGE_UPLOAD:
            awaited = api.BackupBarrier(stage=barrier.stage + 1, pause_id=step.id)
            if is_news := self.results.get(key, api.StepResult()).awaited != awaited:
                self.answer(node, api.StepResult(step_id=key, awaited=awaited))
            return is_news
        result = api.StepResult(step_id=step.id, **fields)
        if step.WhichOneof("action").startswith("back_up"):
            row = row_of(self, step.transfer_id)
            result.backup.CopyFrom(row.backup)
            result.backup.id, result.backup.taken_at_ns = step.id, self.now_ns
            result.backup.hostname = node
            result.backup.volumes.extend(step.volumes)
            if row.set_id:
                result.backup.part.is_together = barrier.pause_id == step.id or not barrier.stage
            self.listed.setdefault(row.repository, []).append(result.backup)
        self.answer(node, result)
        return True

    @property
    def found(self) -> dict[Origin, list[api.VolumeBackup]]:
        return {at: self.listed.get(at.repository, []) for at in find_origins(self.store, "g", "")}

    def begin_backup(self) -> list[str]:
        request = api.CreateTransferRequest(stack="g")
        return self._create(new_stack_backup(self.store, request, self.ids))

    def back_up(self) -> str:
        key, *_ = self.begin_backup()
        self.work()
        self.pass_time(1)
        return key

    def begin_restore(self, **fields) -> list[str]:
        request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESTORE, stack="g", **fields)
        return self._create(new_stack_restore(self.store, request, self.ids, self.found))

    def _create(self, rows) -> list[str]:
        self.request(objects.create_all(rows, "user"))
        self.obey()
        return [row.id for row in rows]

    def record(self, name: str = "g_data") -> api.VolumeRecord:
        return next(row for row in records.records_named(self.store, name) if not row.abandoned)

    def coverage(self, name: str = "g_data") -> api.Coverage:
        return judge_coverage(self.store, self.record(name), self.now_ns)

    def change_target(self, **fields) -> None:
        target = self.store.get(api.BackupTarget, "offsite")
        changed = backup_targets.with_settings(target, api.UpdateBackupTargetRequest(**fields))
        self.request(backup_targets.store_target(self.store, changed, "user"))
        self.obey()


def has_action(name: str, node: str = ""):
    return lambda at, step: step.HasField(name) and node in ("", at)


def with_services(*specs: api.ServiceSpec) -> Blog:
    blog = Blog()
    add_target(blog, "s3:host/bucket", is_default=None, schedule="manual")
    if specs:
        blog.deploy(*specs)
    return blog
