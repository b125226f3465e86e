"""Keep the list of problems up to date, by examining only the objects that have changed."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice

from swarm import api
from swarm.manager.core.alerts import problems
from swarm.manager.core.alerts.causes import describe_releases, link_causes
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.policy import is_reconfigured
from swarm.manager.core.datasets.standbys import on_standby
from swarm.manager.core.orchestrator.health.health_criteria import is_global_without_tasks
from swarm.manager.core.quarantine import reason_of
from swarm.manager.core.store import Store, StoreChange, View, is_down
from swarm.model.docker.certificate_configs import is_certificate_config
from swarm.model.messages import copy_with
from swarm.model.stacks.stacks import project_of
from swarm.model.time.durations import NS_PER_HOUR, NS_PER_SECOND
from swarm.model.transfers import has_ended

# Some problems begin or end only because time passes, so they are examined again this often.
_RECHECK_NS = 5 * NS_PER_SECOND

# Names a node, a service or the cluster by its table and id, or datasets by their owner's name.
_Subject = tuple[api.Table.ValueType, str]
_CLUSTER: _Subject = (api.TABLE_CLUSTER, "")


class ProblemTracker:
    def __init__(self) -> None:
        self._problems_by_subject: dict[_Subject, list[api.Problem]] = {}
        # These copies have their causes, and replace the services' problems in the list.
        self._linked_by_stack: dict[str, list[api.Problem]] = {}
        self._dirty: dict[_Subject, None] = {}
        self._dirty_stacks: dict[str, None] = {}
        self._store_version: int | None = None
        self._rechecked_at_ns = 0

    def list_problems(self) -> list[api.Problem]:
        """Return the problems as of the last refresh, worst first."""
        linked = {p.id: p for each in self._linked_by_stack.values() for p in each}
        found = (linked.get(p.id, p) for each in self._problems_by_subject.values() for p in each)
        return sorted(found, key=lambda p: (p.is_warning, p.subject, p.name, p.id))

    def refresh(self, store: Store, now_ns: int) -> Iterator[None]:
        """Examine the changed objects. Yield after each, so that the caller can do other work."""
        known = self._store_version
        changes = None if known is None else store.changes_since(known)
        self._store_version = store.store_version
        if changes is None:
            self._mark_dirty((api.TABLE_NODE, node.id) for node in store.nodes())
            self._mark_dirty([*_list_services(store), *_list_owners(store)])
        is_new_hour = now_ns // NS_PER_HOUR != self._rechecked_at_ns // NS_PER_HOUR
        if is_new_hour and store.rows(api.BackupTarget):
            self._mark_dirty(_list_owners(store))  # A backup becomes overdue without any change.
        if changes is None or is_new_hour or not 0 <= now_ns - self._rechecked_at_ns < _RECHECK_NS:
            self._rechecked_at_ns = now_ns
            self._mark_dirty([_CLUSTER, *self._problems_by_subject])
            found = (row for row in store.rows(api.Transfer) if row.error or not has_ended(row))
            self._mark_dirty((api.TABLE_DATASET, row.owner.name) for row in found)
        for change in changes or ():
            self._mark_dirty(_affected_by(change, store))
            yield
        for subject in list(self._dirty):
            self._record(subject, _examine(store, subject, now_ns), now_ns)
            service = None if subject in self._problems_by_subject else store.service(subject[1])
            if service is not None and is_global_without_tasks(store, service):
                # A change of any node can give it a problem, so it is rechecked even without one.
                self._problems_by_subject[subject] = []
            del self._dirty[subject]
            yield
        for stack in list(self._dirty_stacks):
            self._link_stack(store, stack, now_ns)
            yield

    def _mark_dirty(self, subjects: Iterable[_Subject]) -> None:
        self._dirty.update(dict.fromkeys(subjects))

    def _link_stack(self, view: View, stack: str, now_ns: int) -> None:
        del self._dirty_stacks[stack]
        self._linked_by_stack.pop(stack, None)
        subjects = ((api.TABLE_SERVICE, row.id) for row in view.services_of_stack(stack))
        found = [copy_with(p) for one in subjects for p in self._problems_by_subject.get(one, ())]
        try:
            for problem in link_causes(view, stack, found):
                problem.text = " ".join([problem.text, *describe_releases(view, stack, now_ns)])
                self._linked_by_stack[stack] = found
        except Exception as error:
            # One bad object must not hide the problems, which are then listed without their causes.
            for problem in found:
                problem.cause_id = ""
                problem.text += f" The managers can't find its cause: {reason_of(error)}."
            self._linked_by_stack[stack] = found

    def _record(self, subject: _Subject, found: list[api.Problem], now_ns: int) -> None:
        old = self._problems_by_subject.pop(subject, ())
        if subject[0] == api.TABLE_SERVICE:
            self._dirty_stacks |= {p.stack: None for p in (*old, *found) if p.stack}
        since_by_id = {problem.id: problem.since_ns for problem in old}
        for problem in found:
            # Count from the first sight if the store has no start time, or one in the future.
            if not 0 < problem.since_ns <= now_ns:
                problem.since_ns = min(since_by_id.get(problem.id, now_ns), now_ns)
        if found:
            self._problems_by_subject[subject] = found


def _affected_by(change: StoreChange, view: View) -> Iterator[_Subject]:
    match row := change.row:
        case api.Task():
            yield api.TABLE_SERVICE, row.service_id
            if row.node_id and is_down(view.node(row.node_id)):
                yield api.TABLE_NODE, row.node_id
        case api.Service():
            yield api.TABLE_SERVICE, row.id
            yield from ((api.TABLE_DATASET, one.owner.name) for one in rows.of_service(view, row))
        case api.ServiceRevision() if rows.of_owner(view, project_of(row.spec)):
            yield api.TABLE_DATASET, project_of(row.spec)
        case api.Node():
            yield from ((api.TABLE_NODE, row.id), _CLUSTER)
            if not isinstance(change.old, api.Node) or is_down(change.old) != is_down(row):
                yield from ((api.TABLE_SERVICE, t.service_id) for t in view.tasks_of_node(row.id))
            paired = (*rows.on_node(view, row.id), *on_standby(view, row.id))
            full_ids = row.description.data.full_volumes
            yield from (
                (api.TABLE_DATASET, dataset.owner.name)
                for dataset in paired
                if dataset.generation.is_in_pool or dataset.generation.id in full_ids
            )
            # From the second node on, data should have a standby.
            is_second = change.old is None and any(n.id == row.id for n in islice(view.nodes(), 2))
            targets = view.rows(api.BackupTarget) if change.new is None else ()
            if is_second or any(target.node_id == row.id for target in targets):
                yield from _list_owners(view)
        case api.Dataset() | api.Transfer():
            yield api.TABLE_DATASET, row.owner.name
        case api.BackupTarget():
            yield _CLUSTER
            yield from (
                (*_list_services(view), *_list_owners(view)) if is_reconfigured(change) else ()
            )
        case api.Cluster():
            yield _CLUSTER
            if isinstance(change.old, api.Cluster) and change.old.spec != row.spec:
                yield from _list_owners(view)
        case api.Config() if is_certificate_config(row.spec):
            yield _CLUSTER
        case api.Member():
            yield _CLUSTER
        case _:
            pass


def _list_services(view: View) -> Iterator[_Subject]:
    return ((api.TABLE_SERVICE, service.id) for service in view.services())


def _list_owners(view: View) -> Iterator[_Subject]:
    return ((api.TABLE_DATASET, row.owner.name) for row in view.rows(api.Dataset))


def _examine(view: View, subject: _Subject, now_ns: int) -> list[api.Problem]:
    table, key = subject
    try:
        if table == api.TABLE_NODE:
            node = view.node(key)
            return problems.problems_of_node(view, node) if node else []
        if table == api.TABLE_SERVICE:
            service = view.service(key)
            return problems.problems_of_service(view, service, now_ns) if service else []
        if table == api.TABLE_DATASET:
            return problems.problems_of_data(view, key, now_ns)
        return problems.problems_of_cluster(view, now_ns)
    except Exception as error:
        # One bad object must not hide the problems of all others.
        text = f"The managers can't examine {key or 'the cluster'}: {reason_of(error)}."
        problem = api.Problem(id=f"error:{key}", subject="cluster", name="cluster")
        problem.text = problem.summary = text
        return [problem]
