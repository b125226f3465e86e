"""Say whether data has a recent backup that we can reach (docs/design/backups.md).

`volume ls`, the drill, the problems, the metrics and the dashboard all show this answer.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.datasets import rows, standbys
from swarm.manager.core.datasets.gaps import describe_gaps, list_gaps, name_gaps
from swarm.manager.core.datasets.policy import (
    Policy,
    default_target,
    is_left_out,
    list_saved,
    policy_of,
    specs_of_owner,
    specs_of_volume,
)
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.objects import hostname_of
from swarm.model.messages import copy_with
from swarm.model.quoting import quote_word
from swarm.model.services.settings import BACKUP, BACKUP_EXCLUDE, BACKUP_FOLDERS, NO_BACKUP
from swarm.model.stacks.stacks import stack_of
from swarm.model.time.cron import second_time_ns
from swarm.model.time.durations import NS_PER_HOUR
from swarm.model.transfers import describe_backup
from swarm.model.volumes import is_system_path

# A backup of this age is recent under any schedule. An older one may have missed one time.
_RECENT_NS = 48 * NS_PER_HOUR
# A sentence about what is wrong, further sentences, and True if it is only a warning.
_Complaint = tuple[str, str, bool]


def is_wanted(view: View, dataset: api.Dataset) -> bool:
    """Return True if services use the dataset, and their labels leave something to back up."""
    return any(any(rows.list_users(view, volume)) for volume in list_saved(view, dataset))


def judge_coverage(view: View, dataset: api.Dataset, now_ns: int) -> api.Coverage:
    """Return the state of a dataset's backups, without a volume's name."""
    status, wanted = dataset.backup, is_wanted(view, dataset)
    policy = policy_of(view, specs_of_owner(view, dataset)) if wanted else None
    coverage = _judge_status(view, status, policy, now_ns)
    coverage.node_id, coverage.hostname = dataset.node_id, rows.node_name(view, dataset)
    coverage.owner.CopyFrom(dataset.owner)
    if policy is not None:
        complaints = _list_complaints(view, status, policy, dataset, now_ns)
        _set_problem(coverage, *next(complaints, ("", "", False)))
    elif wanted and status.planned_at_ns:
        _set_problem(
            coverage,
            f"The {rows.describe_dataset(dataset)} is no longer backed up.",
            "Bring back its labels or a default target. If you want no backups, give its services "
            f"the label {BACKUP.label}={NO_BACKUP}.",
        )
    return coverage


def judge_volumes(view: View, dataset: api.Dataset, now_ns: int) -> dict[str, api.Coverage]:
    """Return the state of the backups of each volume and folder, by name."""
    whole = judge_coverage(view, dataset, now_ns)
    saved = {volume.name for volume in list_saved(view, dataset)}
    judged: dict[str, api.Coverage] = {}
    for volume in dataset.volumes:
        coverage = judged[volume.name] = copy_with(whole, name=volume.name)
        specs = specs_of_volume(view, volume)
        coverage.is_excluded = is_left_out(volume.name, specs)
        unset = [] if volume.name in saved else ["planned_target", "is_warning"]
        unset += [] if volume.name in saved else ["problem", "summary"]
        unset += [] if volume.name in whole.last.volumes else ["last", "last_target", "is_recent"]
        for name in unset:
            coverage.ClearField(name)  # pyright: ignore[reportArgumentType]
    return judged


def judge_gaps(view: View, service: api.Service) -> list[api.Coverage]:
    """Return an entry for each volume or path of the service that its backups can't have."""
    if not (gaps := list_gaps(view, [service])):
        return []
    spec = view.current_spec(service.id)
    stack = stack_of(spec.annotations.labels)
    policy = policy_of(
        view, [spec, *(view.current_spec(r.id) for r in view.services_of_stack(stack))]
    )
    whole = api.Coverage(owner=api.DatasetOwner(name=stack or service.name, is_stack=bool(stack)))
    if policy is not None:
        whole.planned_target = policy.target_name
        _set_problem(whole, f"Backups lack {name_gaps(gaps)}.", describe_gaps(gaps))
    return [copy_with(whole, name=gap.name) for gap in gaps]


def judge_state_coverage(view: View, now_ns: int) -> api.Coverage:
    """Return the state of the backups of the cluster's own state."""
    policy, target = policy_of(view), default_target(view)
    statuses = [row.state_backup for row in ([target] if target else view.rows(api.BackupTarget))]
    status = max(statuses, key=lambda one: one.last.taken_at_ns, default=api.BackupStatus())
    coverage = _judge_status(view, status, policy, now_ns)
    if policy is not None:
        complaints = _list_complaints(view, status, policy, None, now_ns)
        _set_problem(coverage, *next(complaints, ("", "", False)))
    return coverage


def target_of_last(view: View, status: api.BackupStatus) -> api.BackupTarget | None:
    """Return the target that has the latest backup, or None if there is none or it is gone."""
    target = view.get(api.BackupTarget, status.target_id)
    if target is None or status.is_missing:
        return None
    return None if target.node_id and view.node(target.node_id) is None else target


def has_backup(view: View, dataset: api.Dataset) -> bool:
    return target_of_last(view, dataset.backup) is not None


def is_missed(view: View, dataset: api.Dataset, coverage: api.Coverage) -> bool:
    """Return True if the latest backup lacks a volume or path, which an earlier one may have."""
    is_due = has_backup(view, dataset) and not (coverage.is_excluded or coverage.last_target)
    return is_due and coverage.name in dataset.backup.last.lacks


def advise_on_missed(dataset: api.Dataset) -> str:
    return f"To see which backups have it, run `swarmctl backup ls {dataset.owner.name}`."


def is_current(view: View, status: api.BackupStatus) -> bool:
    """Return False if the cluster was restored since. The old one may have made later backups."""
    return status.incarnation == view.incarnation


def has_living_sibling(view: View, dataset: api.Dataset) -> bool:
    """Return True if another replica has its own data, which may be a newer copy of this."""
    services = {
        user.service
        for volume in dataset.volumes
        for user in volume.users
        if user.writes and (dataset.owner.service or len(rows.with_volume(view, volume.name)) > 1)
    }
    return any(
        other.id != dataset.id
        and other.owner.service in services
        and not is_down(view.node(other.node_id))
        for other in rows.of_owner(view, dataset.owner.name)
    )


def find_awaited(view: View, dataset: api.Dataset) -> api.AwaitedData | None:
    """Return the nodes that may still bring back lost data, or None if waiting is of no use.

    A former manager doesn't rejoin by itself, and no node can reach a test restore.
    """
    if view.is_test_restore or not is_down(view.node(dataset.node_id)):
        return None
    member_ids = {member.node_id for member in view.current_members()}
    hostnames = [
        hostname_of(node)
        for node in filter(None, map(view.node, (dataset.node_id, dataset.standby_node_id)))
        if is_down(node) and (node.role != api.NODE_ROLE_MANAGER or node.id in member_ids)
    ]
    wait_ns = standbys.policy_of(view, dataset).wait_ns
    reference = rows.reference_to(view, dataset)
    awaited = api.AwaitedData(hostnames=hostnames, wait_ns=wait_ns, reference=reference)
    return awaited if hostnames else None


def advise_on_loss(view: View, dataset: api.Dataset) -> tuple[str, str]:
    """Return a text such as "from the last backup", and the sentence's end with the command."""
    reference = rows.reference_to(view, dataset)
    volume = quote_word(dataset.volumes[0].name)
    abandon = f"volume abandon {reference.removesuffix(dataset.owner.name)}{volume}"
    if standbys.has_living_copy(view, dataset):
        standby = view.node_name(dataset.standby_node_id)
        return f"from the copy on {standby}", f"`swarmctl volume move {reference}`."
    if not has_backup(view, dataset):
        return "without this data", f"`swarmctl {abandon}`."
    command = f"`swarmctl backup restore {reference}`."
    if has_living_sibling(view, dataset):
        command += (
            " If the replicas copy each other's data, the others have newer data. Then run "
            f"`swarmctl {abandon}` instead."
        )
    return "from the last backup", command


def advise_on_backup(coverage: api.Coverage) -> str:
    """Say how a volume or a folder that has no backup gets one."""
    if coverage.planned_target:
        return f"Run `swarmctl backup create {coverage.owner.name}`."
    if coverage.is_excluded:
        return f"Remove the label {BACKUP.label}={NO_BACKUP} or {BACKUP_EXCLUDE.label}."
    if is_system_path(coverage.name):
        label = quote_word(f"{BACKUP_FOLDERS.label}={coverage.name}")
        return f"Add the label {label} and a backup target."
    return "Add a default target with `swarmctl backup target add`."


def _set_problem(coverage: api.Coverage, summary: str, more: str, is_warning: bool = False) -> None:
    coverage.summary, coverage.is_warning = summary, is_warning
    coverage.problem = f"{summary} {more}".rstrip()


def _judge_status(
    view: View, status: api.BackupStatus, policy: Policy | None, now_ns: int
) -> api.Coverage:
    coverage = api.Coverage(planned_target=policy.target_name if policy else "")
    if (target := target_of_last(view, status)) is not None:
        coverage.last.CopyFrom(status.last)
        coverage.last_target = target.name
        is_reachable = not (target.node_id and is_down(view.node(target.node_id)))
        schedule = policy.schedule if policy else ""
        coverage.is_recent = is_reachable and _is_recent(status.last.taken_at_ns, schedule, now_ns)
    return coverage


def _is_recent(taken_at_ns: int, schedule: str, now_ns: int) -> bool:
    if now_ns < taken_at_ns + _RECENT_NS:
        return True
    return bool(schedule) and now_ns < second_time_ns(schedule, "UTC", taken_at_ns)


def _list_complaints(
    view: View, status: api.BackupStatus, policy: Policy, dataset: api.Dataset | None, now_ns: int
) -> Iterator[_Complaint]:
    """Yield the reasons why a dataset or the state isn't backed up as planned, worst first."""
    name, what = (
        policy.target_name,
        rows.describe_dataset(dataset) if dataset else "cluster's state",
    )
    target = view.get_by_name(api.BackupTarget, name)
    if target is None:
        command = f"swarmctl backup target add {quote_word(name)} LOCATION --password-file FILE"
        remedy = f"Add it with `{command}`."
        yield f"Nothing is backed up, because the target {name} doesn't exist.", remedy, True
        return
    if target.node_id and view.node(target.node_id) is None:
        remedy = f"Run `swarmctl backup target rm {name}`, and add another target."
        yield f"The {what} has no backup, because the node of {name} was removed.", remedy, False
    has = describe_backup(
        status.last if target_of_last(view, status) else api.VolumeBackup(), now_ns
    )
    if status.error:
        more = f"{status.error.rstrip('.')}. It has {has}."
        yield f"The backup of the {what} failed.", more, False
    if status.shortfall:
        yield f"The last backup of the {what} is incomplete.", status.shortfall, False
    if status.damage:
        remedy = "The next backup checks and repairs the repository."
        yield f"Backups of the {what} may be lost.", f"{status.damage.rstrip('.')}. {remedy}", False
    if dataset and target.node_id == dataset.node_id:
        reason = f"the target {name} is on the same node"
        remedy = f"Run `swarmctl volume move {rows.reference_to(view, dataset)}`."
        yield f"The {what} can't be backed up, because {reason}.", remedy, True
    is_scheduled = policy.schedule and status.planned_at_ns and not view.is_test_restore
    since_ns = max(status.planned_at_ns, status.last.taken_at_ns)
    if is_scheduled and not _is_recent(since_ns, policy.schedule, now_ns):
        command = f"backup create {dataset.owner.name}" if dataset else "backup create"
        more = f"It has {has}. Run `swarmctl {command}`."
        yield f"The backup of the {what} is overdue.", more, True
    if status.warning:
        yield f"The {what} was backed up, with a warning: {status.warning}", "", True
