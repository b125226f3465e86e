"""Tests for translating store changes into Docker-style events."""

from swarm import api
from swarm.manager.core.cluster_events import events_of
from swarm.manager.core.store import Store


class Log:
    def __init__(self) -> None:
        self.store = Store(check_mutation=True)
        self.index = 0

    def apply(self, *changes: api.Change) -> list[tuple[str, str, dict[str, str]]]:
        """Apply the changes and return the resulting events."""
        self.index += 1
        payload = api.LogPayload(
            proposed_at_ns=1_000 + self.index, transactions=[api.Transaction(changes=changes)]
        )
        applied = self.store.apply(self.index, 1, payload)
        assert not applied.results[0].code, applied.results[0].message
        told = list(events_of(applied.changes, self.store))
        assert all(event.at_ns == 1_000 + self.index for event in told)
        return [(event.kind, event.action, dict(event.attributes)) for event in told]

    def create(self, **rows):
        return self.apply(
            *(api.Change(create=api.Object(**{kind: row})) for kind, row in rows.items())
        )

    def replace(self, **rows):
        (kind, row), *more = rows.items()
        change = api.Change(replace=api.Object(**{kind: row}), expected_version=row.meta.version)
        return self.apply(change, *(api.Change(create=api.Object(**{k: r})) for k, r in more))


def revision(number: int, replicas: int, image: str) -> api.ServiceRevision:
    row = api.ServiceRevision(id=f"s.{number}", service_id="s", revision=number)
    row.spec.task.container.image = image
    row.spec.replicated.replicas = replicas
    return row


def copy(row):
    made = type(row)()
    made.CopyFrom(row)
    return made


def test_service_lifecycle_events() -> None:
    log = Log()
    assert log.create(cluster=api.Cluster(id="c")) == []
    service = api.Service(id="s", name="web", revision=1, task_revision=1)
    told = log.create(service=service, service_revision=revision(1, 1, "a"))
    assert told == [("service", "create", {"name": "web"})]
    service = copy(log.store.service("s"))
    service.revision = 2
    assert log.replace(service=service, service_revision=revision(2, 3, "b")) == [
        (
            "service",
            "update",
            {
                "name": "web",
                "revision": "2",
                "replicas.old": "1",
                "replicas.new": "3",
                "image.old": "a",
                "image.new": "b",
            },
        )
    ]
    service = copy(log.store.service("s"))
    service.update.state = api.UPDATE_STATE_UPDATING
    assert log.replace(service=service) == [
        ("service", "update", {"name": "web", "updatestate.new": "updating"})
    ]
    service = copy(log.store.service("s"))
    service.update.slots = 7
    assert log.replace(service=service) == [], "nothing that a user sees"
    deletion = api.Deletion(table=api.TABLE_SERVICE, id="s")
    assert log.apply(api.Change(delete=deletion)) == [("service", "remove", {"name": "web"})]
    kept = [event.action for event in events_of(log.store.changes_kept(), log.store)]
    assert kept == ["create", "update", "update", "remove"]


def test_node_and_task_events() -> None:
    log = Log()
    node = api.Node(id="n")
    node.description.hostname = "beta"
    assert log.create(node=node) == [("node", "create", {"name": "beta"})]
    node = copy(log.store.node("n"))
    node.spec.availability = api.NODE_AVAILABILITY_DRAIN
    node.status.state = api.NODE_STATE_DOWN
    assert log.replace(node=node) == [
        (
            "node",
            "update",
            {
                "name": "beta",
                "availability.old": "active",
                "availability.new": "drain",
                "state.old": "unknown",
                "state.new": "down",
            },
        )
    ]
    node = copy(log.store.node("n"))
    node.spec.annotations.labels["zone"] = "a"
    assert log.replace(node=node) == [("node", "update", {"name": "beta"})]
    node = copy(log.store.node("n"))
    node.description.resources.nano_cpus = 5
    assert log.replace(node=node) == []
    task = api.Task(id="t", service_id="s", service_name="web", slot=2, node_id="n")
    about = {"name": "web.2", "service": "web", "node": "beta"}
    assert log.create(task=task) == [("task", "create", about)]

    def report(status: api.TaskStatus):
        return log.apply(api.Change(task_status=api.TaskStatusChange(task_id="t", status=status)))

    assert report(api.TaskStatus(state=api.TASK_STATE_PREPARING)) == []
    assert report(api.TaskStatus(state=api.TASK_STATE_RUNNING)) == [("task", "running", about)]
    failed = api.TaskStatus(
        state=api.TASK_STATE_FAILED,
        err="task: non-zero exit (3)",
        container=api.ContainerStatus(exit_code=3),
    )
    assert report(failed) == [
        ("task", "failed", about | {"error": "task: non-zero exit (3)", "exitCode": "3"})
    ]
