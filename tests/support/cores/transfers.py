"""Start backups, restores and moves in a `SmallCluster`, and play the agents' part in them."""

from swarm import api
from swarm.manager.core.attention.tracker import ProblemTracker
from swarm.manager.core.transfers import steps
from swarm.manager.core.validate import backup_targets, objects, transfers
from tests.support.cores.data_cluster import DataCluster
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
    return api.BackupStatus(**{"target_name": "second", "repository": "old", "last": last} | fields)
