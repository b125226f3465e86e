"""Implement `drill`: predict what the loss of nodes would break (docs/design/scheduling.md).

Each loss marks its nodes as down in a copy of the store, and lets the real reconciler react.
Ganeti's N+1 check (hcheck) answers the same question for virtual machines.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from difflib import get_close_matches

from swarm import api
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.datasets.coverage import is_missed, judge_volumes
from swarm.manager.core.datasets.rows import list_users, on_node, unique_name
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.dns_records import DnsRecords
from swarm.manager.core.planning.dry_run import DryRun
from swarm.manager.core.planning.findings import Aftermath, running_tasks
from swarm.manager.core.scheduler.constraint import label_key, value_of
from swarm.manager.core.scheduler.nodes import count_nodes
from swarm.manager.core.store import Ids, Store, View, is_down
from swarm.manager.core.store.objects import hostname_of, replacement_of
from swarm.manager.core.transfers.failovers import find_takeover_obstacle
from swarm.model.messages import copy_with
from swarm.model.services.containers import is_one_off
from swarm.model.text import ellipsis, join_names
from swarm.model.transfers import describe_backup
from swarm.model.volumes import is_folder, short_volume_name

_VOLUMES_SHOWN_MAX = 100
_SHOWN_LENGTH_MAX = 80
_RESULTS_BEST_FIRST = (
    api.DRILL_RESULT_SURVIVES,
    api.DRILL_RESULT_ACCEPTED,
    api.DRILL_RESULT_GAP,
    api.DRILL_RESULT_NEEDS_RESTORE,
    api.DRILL_RESULT_STAYS_DOWN,
)


class Drill:
    """A drill on a disposable copy of the store.

    Creating it lets unfinished work end. `losses` then holds the losses to try, busiest first.
    With `stack`, only the findings that concern this stack are reported. Raise InvalidRequest if
    the request is invalid, or if the cluster doesn't come to rest.
    """

    def __init__(
        self,
        store: Store,
        request: api.DrillRequest,
        ids: Ids,
        now_ns: int,
        is_awaited: Callable[[], bool] = lambda: True,
        addresses_by_domain: Mapping[str, Collection[str]] | None = None,
        stack: str = "",
    ) -> None:
        self._store, self._ids, self._started_at_ns = store, ids, now_ns
        self._is_awaited = is_awaited
        services = store.services_of_stack(stack) if stack else store.services()
        if stack:  # A command that happens to run says nothing about its stack.
            services = [row for row in services if not is_one_off(store.current_spec(row.id))]
        self._service_ids = {row.id for row in services}
        self.losses = _choose_losses(store, request)
        self._now_ns = _run_to_rest(store, ids, now_ns, is_awaited)
        self._image = store.snapshot(store.applied_index, 0, api.ConfState())
        self.losses.sort(key=lambda loss: (-len(self._tasks_on(loss.node_ids)), loss.name))
        self._records = DnsRecords(store, addresses_by_domain or {})
        limits = [*_describe_limits(store, request), *self._records.describe_limits()]
        self.overview = api.DrillResponse(
            losses_planned=len(self.losses),
            notes=[*_describe_backups(store, now_ns), *limits],
            started_at_ns=now_ns,
        )

    def try_loss(
        self,
        loss: api.Loss,
        is_awaited: Callable[[], bool] = lambda: True,
        copy_ages_ns: Mapping[str, int] | None = None,
    ) -> api.Loss:
        """Return a copy of the loss with its result and findings. The ages are by dataset id."""
        tasks, after = self._tasks_on(loss.node_ids), self._store
        if tasks:
            after = Store.from_image(self._image)
            _mark_down(after, loss.node_ids, self._now_ns)
            now_ns = _run_to_rest(after, self._ids, self._now_ns, is_awaited)
            # The other services have been placed by the time that a standby takes over.
            if _fail_over(after, loss.node_ids, now_ns):
                _run_to_rest(after, self._ids, now_ns, is_awaited)
        lost_ids = frozenset(loss.node_ids)
        aftermath = Aftermath(self._store, after, lost_ids, self._started_at_ns, copy_ages_ns or {})
        findings = aftermath.list_findings({task.service_id for task in tasks})
        findings += self._records.list_findings(lost_ids)
        findings.sort(key=lambda finding: (-_rank_finding(finding), finding.service_name))
        tried = copy_with(loss, result=_counted_result(findings[0]) if findings else 0)
        tried.findings.extend(findings)
        return tried

    def try_all(self) -> list[api.Loss]:
        """Return each of `losses` with its result and findings."""
        return [self.try_loss(loss, self._is_awaited) for loss in self.losses]

    def _tasks_on(self, node_ids: Collection[str]) -> list[api.Task]:
        tasks = (task for key in node_ids for task in self._store.tasks_of_node(key))
        return running_tasks(self._store, (t for t in tasks if t.service_id in self._service_ids))


def _counted_result(finding: api.DrillFinding) -> api.DrillResult.ValueType:
    return api.DRILL_RESULT_ACCEPTED if finding.accepted else finding.result


def _rank_finding(finding: api.DrillFinding) -> int:
    return _RESULTS_BEST_FIRST.index(_counted_result(finding))


def _run_to_rest(store: Store, ids: Ids, now_ns: int, is_awaited: Callable[[], bool]) -> int:
    """Let the reconciler finish its work on the store, and return the simulated time."""
    dry_run = DryRun(store, ids, now_ns, is_awaited)
    if not dry_run.run_until_idle():
        raise InvalidRequest(
            "The cluster has too much unfinished work for a drill. Try again when its updates "
            "have ended."
        )
    return dry_run.now_ns


def _mark_down(store: Store, node_ids: Collection[str], now_ns: int) -> None:
    changes: list[api.Change] = []
    for node in filter(None, map(store.node, node_ids)):
        lost = copy_with(node)
        lost.status.state, lost.status.changed_at_ns = api.NODE_STATE_DOWN, now_ns
        changes.append(replacement_of(lost))
    _apply_changes(store, changes, now_ns)


def _fail_over(store: Store, node_ids: Collection[str], now_ns: int) -> bool:
    """Give the nodes' datasets to the standbys that could take over. Return True if one could.

    If a takeover needs a user's yes, the drill assumes that the user gives it.
    """
    datasets = [row for key in node_ids for row in on_node(store, key) if row.standby_node_id]
    nodes = count_nodes(store, filter(None, (store.node(row.standby_node_id) for row in datasets)))
    changes = [
        replacement_of(copy_with(row, node_id=row.standby_node_id, standby_node_id=""))
        for row in datasets
        if find_takeover_obstacle(store, nodes, row) is None
    ]
    _apply_changes(store, changes, now_ns)
    return bool(changes)


def _apply_changes(store: Store, changes: Sequence[api.Change], now_ns: int) -> None:
    payload = api.LogPayload(proposed_at_ns=now_ns, transactions=[api.Transaction(changes=changes)])
    store.apply(store.applied_index + 1, 0, payload)


def _choose_losses(view: View, request: api.DrillRequest) -> list[api.Loss]:
    if request.by and request.lose:
        raise InvalidRequest("Use either --by or --lose.")
    if request.lose:
        found = (resolve.node(view, reference) for reference in request.lose)
        name_by_id = {node.id: unique_name(view, node) for node in found}
        return [api.Loss(name=",".join(name_by_id.values()), node_ids=name_by_id)]
    key = _check_label(view, request.by) if request.by else ""
    loss_by_group: dict[tuple[str, str], api.Loss] = {}
    for node in view.nodes():
        if not is_down(node):
            value = (key and value_of(key, node)) or ""
            loss = api.Loss(name=value or unique_name(view, node))
            group = (value, "" if value else node.id)
            loss_by_group.setdefault(group, loss).node_ids.append(node.id)
    return list(loss_by_group.values())


def _check_label(view: View, text: str) -> str:
    """Return the key of the label that `text` names. Raise InvalidRequest if no node has it."""
    known = {f"node.labels.{k}" for node in view.nodes() for k in node.spec.annotations.labels}
    known |= {f"engine.labels.{k}" for node in view.nodes() for k in node.description.engine.labels}
    if (key := label_key(text)) in known:
        return key
    shown = ellipsis(key or f"node.labels.{text}", _SHOWN_LENGTH_MAX)
    nearest = get_close_matches(shown, known, n=1, cutoff=0)
    advice = "Add one with `swarmctl node update --label-add zone=a NODE`."
    raise InvalidRequest(
        f"No node has the label {ellipsis(text, _SHOWN_LENGTH_MAX)}. "
        + (f"Did you mean {nearest[0]}?" if nearest else advice)
    )


def _describe_backups(view: View, now_ns: int) -> Iterator[str]:
    """Yield the age of each volume's backup, and the nodes whose loss would destroy backups."""
    names_by_age: dict[str, list[str]] = {}
    placed = (row for row in view.rows(api.Dataset) if row.node_id)
    for dataset in sorted(placed, key=lambda row: (row.backup.last.taken_at_ns, row.id)):
        # A node's path outlives its services, but is then no longer the cluster's data.
        paths = (volume for volume in dataset.volumes if is_folder(volume.name))
        unused = {path.name for path in paths if not any(list_users(view, path))}
        for name, coverage in judge_volumes(view, dataset, now_ns).items():
            if name in unused or (dataset.cloned_from and coverage.is_excluded):
                continue
            place = f"{short_volume_name(name)} on {coverage.hostname}"
            age = describe_backup(coverage.last, now_ns)
            age = "an incomplete last backup" if is_missed(view, dataset, coverage) else age
            names_by_age.setdefault(age, []).append(place)
    for age, names in names_by_age.items():
        yield f"Volumes with {age}: {join_names(names, _VOLUMES_SHOWN_MAX)}."
    targets = (target for target in view.rows(api.BackupTarget) if target.node_id)
    for node, name in sorted((view.node_name(one.node_id), one.name) for one in targets):
        yield f"If {node} is lost, so are the backups in {name}."


def _describe_limits(view: View, request: api.DrillRequest) -> Iterator[str]:
    """Yield what is broken before any loss, and what the drill can't know."""
    if down := sorted(hostname_of(node) for node in view.nodes() if is_down(node)):
        yield f"Down already: {join_names(down)}. Each loss comes on top of that."
    if waiting := sorted({task.service_name for task in view.tasks_unassigned()}):
        yield (
            f"Short of tasks already: {join_names(waiting)}. See why with "
            f"`swarmctl explain service {waiting[0]}`."
        )
    key = label_key(request.by)
    if key and (rest := [n for n in view.nodes() if not is_down(n) and not value_of(key, n)]):
        names = join_names(sorted(map(hostname_of, rest)))
        yield f"Each node without {key} is a loss of its own: {names}."
    specs = [view.current_spec(service.id) for service in view.services()]
    movable = [spec for spec in specs if spec.replicated.replicas]
    if count := sum(not spec.task.resources.reservations.memory_bytes for spec in movable):
        yield (
            f"No memory is reserved for {count} of {len(movable)} replicated services, so the "
            "drill assumes that their tasks fit anywhere."
        )
