"""The tasks that a request for logs or for resource usage refers to."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from swarm import api
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.store import View
from swarm.model.services.restart import has_run
from swarm.model.services.tasks import is_terminal


@dataclass(frozen=True)
class Selection:
    """The ids of the requested services and tasks. Unlike names, ids are never reused."""

    store: View
    service_ids: Collection[str]
    task_ids: Collection[str]

    def list_services(self) -> Collection[str]:
        return self.service_ids

    def tasks(self) -> list[api.Task]:
        """Return the tasks that can have logs or usage. Unscheduled and rejected tasks can't."""
        return [
            task
            for task in self._find_tasks()
            if task is not None and task.node_id and task.status.state != api.TASK_STATE_REJECTED
        ]

    def _find_tasks(self) -> Iterable[api.Task | None]:
        found = {task_id: self.store.task(task_id) for task_id in self.task_ids}
        for service_id in self.service_ids:
            found |= {task.id: task for task in self.store.tasks_of_service(service_id)}
        return found.values()

    def has_ended(self, options: api.LogOptions) -> bool:
        """Return True if the selected services and tasks have finished producing logs."""
        tasks = map(self.store.task, self.task_ids)
        return all(task is None or is_terminal(task) for task in tasks) and all(
            self._service_has_ended(service_id, options) for service_id in self.service_ids
        )

    def _service_has_ended(self, service_id: str, options: api.LogOptions) -> bool:
        service = self.store.service(service_id)
        spec = self.store.spec(service_id, service.revision) if service is not None else None
        if service is None or spec is None:
            return True
        is_stopped = spec.HasField("replicated") and not spec.replicated.replicas
        if options.until_removed or (is_stopped and not options.until_stopped):
            return False
        return has_run(service, spec, self.store.tasks_of_service(service_id))


class Everything(Selection):
    """Selects all services, also those that are created later. It never ends."""

    def __init__(self, view: View) -> None:
        super().__init__(view, (), ())

    def list_services(self) -> Collection[str]:
        return {service.id for service in self.store.services()}

    def _find_tasks(self) -> Iterable[api.Task | None]:
        return self.store.tasks()

    def has_ended(self, options: api.LogOptions) -> bool:
        return False


def select_tasks(view: View, references: Iterable[str]) -> Selection:
    """Resolve service and task references. Raise InvalidRequest for an unknown one."""
    rows = resolve.services_or_tasks(view, references)
    service_ids = {row.id: None for row in rows if isinstance(row, api.Service)}
    return Selection(view, service_ids, [row.id for row in rows if isinstance(row, api.Task)])
