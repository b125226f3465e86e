"""Invariants for the removal of secrets and configs and their distribution to nodes."""

from __future__ import annotations

from collections.abc import Generator, Sequence

from simulator.trace import short_id
from simulator.violation import Violation
from simulator.world.agent_checks import list_files
from simulator.world.cluster import Cluster
from swarm import api
from swarm.manager.core.store import RowKey, Store, StoreChange
from swarm.model.services.schedules import is_run_active
from swarm.model.services.tasks import is_desired_running, is_terminal
from swarm.worker.core.state_machine import AgentCore

_POLL_S = 0.5


class FileInvariants:
    """Checks that referenced secrets and configs exist and are never removed while in use."""

    def __init__(self) -> None:
        self._existing: dict[RowKey, None] = {}
        self._named: dict[tuple[str, int], frozenset[RowKey]] = {}
        self._services: dict[str, api.Service] = {}
        # The number of tasks that should be running, keyed by (service ID, revision).
        self._wanted: dict[tuple[str, int], int] = {}

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            old, new = change.old, change.new
            if isinstance(new, api.Service):
                self._services[new.id] = new
            elif isinstance(old, api.Service):
                del self._services[old.id]
            elif isinstance(new, api.ServiceRevision):
                named = frozenset(list_files(new.spec.task.container))
                self._named[new.service_id, new.revision] = named
                for key in named - self._existing.keys():
                    raise Violation("a spec's secrets and configs exist", f"{new.id}: {key[1]}")
            elif isinstance(old, api.Task) or isinstance(new, api.Task):
                self._count_task(old, -1)
                self._count_task(new, +1)
            elif isinstance(new, api.Secret | api.Config):
                self._existing[change.table, new.id] = None
            elif isinstance(old, api.Secret | api.Config):
                del self._existing[change.table, old.id]
                self._check_unused((change.table, old.id))

    def _count_task(self, task: object, sign: int) -> None:
        if isinstance(task, api.Task) and is_desired_running(task):
            key = (task.service_id, task.revision)
            self._wanted[key] = self._wanted.get(key, 0) + sign

    def _check_unused(self, key: RowKey) -> None:
        for (service_id, revision), named in self._named.items():
            service = self._services.get(service_id)
            if key not in named or service is None:
                continue
            if revision in _may_run(service) or self._wanted.get((service_id, revision), 0):
                raise Violation(
                    "a secret in use is never removed",
                    f"{key[1]} is named in {short_id(service_id)} r{revision}",
                )


def _may_run(service: api.Service) -> tuple[int, ...]:
    """Return the service's current revision and any revision it could still return to."""
    if is_run_active(service):
        return service.revision, service.task_revision
    if service.update.state in (api.UPDATE_STATE_UPDATING, api.UPDATE_STATE_PAUSED):
        return service.revision, service.stable_revision, service.previous_revision
    return service.revision, service.stable_revision


def watch_usage(cluster: Cluster) -> Generator[float]:
    """Periodically check the store's index of which services use each secret and config."""
    while True:
        yield _POLL_S
        for host in cluster.managers()[:1]:
            if problem := _usage_problem(host.store):
                raise Violation("a secret is in use while a service may need it", problem)


def _usage_problem(store: Store) -> str | None:
    """Return a message if the store's index of secret and config usage is wrong."""
    running = {
        (task.service_id, task.revision) for task in store.tasks() if is_desired_running(task)
    }
    users: dict[RowKey, set[str]] = {}
    for service in store.services():
        for number in store.revisions_of_service(service.id):
            spec = store.spec(service.id, number)
            if spec is None or not (number in _may_run(service) or (service.id, number) in running):
                continue
            for key in list_files(spec.task.container):
                users.setdefault(key, set()).add(service.name)
    for table, rows in (
        (api.TABLE_SECRET, store.rows(api.Secret)),
        (api.TABLE_CONFIG, store.rows(api.Config)),
    ):
        for row in rows:
            found = store.services_using(table, row.id)
            if found != sorted(users.get((table, row.id), ())):
                return (
                    f"{row.spec.annotations.name} is wrongly listed as used by {found or 'nobody'}"
                )
    return None


def holdings_problem(name: str, core: AgentCore, store: Store) -> str | None:
    """Return a message if a node is missing a secret or config, or holds one it doesn't need."""
    tasks = (t for t in store.tasks_of_node(name) if is_desired_running(t) and not is_terminal(t))
    assigned = (task for task in tasks if task.status.state >= api.TASK_STATE_ASSIGNED)
    specs = filter(None, (store.spec(task.service_id, task.revision) for task in assigned))
    needed = {key for spec in specs for key in list_files(spec.task.container)}
    secrets = {key for table, key in needed if table == api.TABLE_SECRET}
    configs = {key for table, key in needed if table == api.TABLE_CONFIG}
    held = core.dependencies
    if set(held.secrets) != secrets or set(held.configs) != configs:
        return f"{name} holds {len(held.secrets)}+{len(held.configs)} files, needs {len(needed)}"
    return None
