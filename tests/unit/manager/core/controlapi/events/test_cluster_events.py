"""Tests for translating store changes into Docker-style events."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.events.cluster_events import events_of
from swarm.manager.core.store import Store
from swarm.model.messages import copy_with
from swarm.model.services.containers import new_container_spec


class Log:
    def __init__(self, *kinds: str) -> None:
        self.kinds = kinds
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
        told = list(events_of(applied.changes, self.store, self.kinds))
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

    def delete(self, table, key: str):
        return self.apply(api.Change(delete=api.Deletion(table=table, id=key)))

    def report(self, state, **fields):
        status = api.TaskStatus(state=state, timestamp_ns=self.index, **fields)
        return self.apply(api.Change(task_status=api.TaskStatusChange(task_id="t", status=status)))

    def create_task(self, spec: api.ServiceSpec):
        """Create the service web with the task t."""
        return self.create(
            service=api.Service(id="s", name="web", revision=1),
            service_revision=api.ServiceRevision(id="s.1", service_id="s", revision=1, spec=spec),
            task=api.Task(id="t", service_id="s", service_name="web", revision=1, slot=1),
        )


def actions(events) -> list[str]:
    return [action for _, action, _ in events]


def revision(number: int, replicas: int, image: str) -> api.ServiceRevision:
    row = api.ServiceRevision(id=f"s.{number}", service_id="s", revision=number)
    row.spec.task.container.image = image
    row.spec.replicated.replicas = replicas
    return row


def test_service_lifecycle_events() -> None:
    log = Log()
    assert log.create(cluster=api.Cluster(id="c")) == []
    service = api.Service(id="s", name="web", revision=1, task_revision=1)
    told = log.create(service=service, service_revision=revision(1, 1, "a"))
    assert told == [("service", "create", {"name": "web"})]
    service = copy_with(log.store.service("s"))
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
    service = copy_with(log.store.service("s"))
    service.update.state = api.UPDATE_STATE_UPDATING
    assert log.replace(service=service) == [
        ("service", "update", {"name": "web", "updatestate.new": "updating"})
    ]
    service = copy_with(log.store.service("s"))
    service.update.slots = 7
    assert log.replace(service=service) == [], "nothing that a user sees"
    service = copy_with(log.store.service("s"))
    service.pending.message, service.quarantine.reason = "no node", "broken"
    assert log.replace(service=service) == [
        ("service", "update", {"name": "web", "pending": "no node", "quarantine.new": "broken"})
    ]
    deletion = api.Deletion(table=api.TABLE_SERVICE, id="s")
    assert log.apply(api.Change(delete=deletion)) == [("service", "remove", {"name": "web"})]
    kept = [event.action for event in events_of(log.store.changes_kept(), log.store)]
    assert kept == ["create", "update", "update", "update", "remove"]


def test_node_and_task_events() -> None:
    log = Log()
    node = api.Node(id="n")
    node.description.hostname = "beta"
    assert log.create(node=node) == [("node", "create", {"name": "beta"})]
    node = copy_with(log.store.node("n"))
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
    node = copy_with(log.store.node("n"))
    node.spec.annotations.labels["zone"] = "a"
    assert log.replace(node=node) == [("node", "update", {"name": "beta"})]
    node = copy_with(log.store.node("n"))
    node.description.resources.nano_cpus = 5
    assert log.replace(node=node) == []
    task = api.Task(id="t", service_id="s", service_name="web", slot=2, node_id="n")
    about = {"name": "web.2", "service": "web", "node": "beta"}
    assert log.create(task=task) == [("task", "create", about)]
    assert log.report(api.TASK_STATE_PREPARING) == []
    assert log.report(api.TASK_STATE_RUNNING) == [("task", "running", about)]
    assert log.report(api.TASK_STATE_RUNNING) == []
    told = log.report(api.TASK_STATE_FAILED, err="non-zero exit (3)", container={"exit_code": 3})
    assert told == [("task", "failed", about | {"error": "non-zero exit (3)", "exitCode": "3"})]


def test_container_has_the_events_of_dockers_engine() -> None:
    log, spec = Log("container", "service", "volume"), new_container_spec()
    spec.task.container.image = "nginx"
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", target="/data")
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_BIND, source="/srv", target="/srv")
    assert [event[:2] for event in log.create_task(spec)] == [("container", "create")]
    running = api.TASK_STATE_RUNNING
    assert actions(log.report(running, container={"health": "starting"})) == ["mount", "start"]
    for expected in (["rename"], []):
        renamed = copy_with(log.store.service("s"), name="app")
        assert actions(log.replace(service=renamed)) == expected
    told = log.report(
        api.TASK_STATE_FAILED,
        cause=api.TASK_CAUSE_OUT_OF_MEMORY,
        container={"health": "starting", "exit_code": 137},
    )
    assert actions(told) == ["oom", "unmount", "die"]
    assert told[-1][2].items() >= {"name": "app", "image": "nginx", "exitCode": "137"}.items()
    assert actions(log.delete(api.TABLE_SERVICE, "s")) == ["destroy"]
    assert log.delete(api.TABLE_TASK, "t") == []
    assert log.delete(api.TABLE_SERVICE_REVISION, "s.1") == []
    past = events_of(log.store.changes_kept(), log.store, ["container"])
    assert [e.action for e in past] == ["create", "start", "rename", "oom", "die", "destroy"]
    past = events_of(log.store.changes_kept(), log.store, ["service"])
    assert [e.action for e in past] == ["create", "remove"]


def test_task_is_a_container_from_its_start_to_its_removal() -> None:
    log = Log("container", "service")
    assert log.create_task(api.ServiceSpec()) == [("service", "create", {"name": "web"})]
    told = log.report(api.TASK_STATE_RUNNING)
    assert (actions(told), told[0][2]["name"]) == (["create", "start"], "web.1.t")
    assert actions(log.report(api.TASK_STATE_SHUTDOWN)) == ["stop", "die"]
    assert log.report(api.TASK_STATE_SHUTDOWN) == []
    assert actions(log.delete(api.TABLE_TASK, "t")) == ["destroy"]


def test_rejected_task_never_was_a_container() -> None:
    log = Log("container")
    log.create_task(api.ServiceSpec())
    assert log.report(api.TASK_STATE_REJECTED) == log.delete(api.TABLE_TASK, "t") == []


def test_image_and_volume_events() -> None:
    log = Log("image", "volume")
    image = api.Image(id="sha256:" + "a" * 64, names=["a:1", "a:2"])
    assert actions(log.create(image=image)) == ["tag", "tag"]
    image = copy_with(log.store.image(image.id))
    image.names[1] = "a:3"
    told = log.replace(image=image)
    assert told == [("image", "tag", {"name": "a:3"}), ("image", "untag", {"name": "a:2"})]
    assert actions(log.delete(api.TABLE_IMAGE, image.id)) == ["untag", "untag", "delete"]
    assert actions(log.create(volume=api.Volume(id="v", name="v"))) == ["create"]
    assert actions(log.delete(api.TABLE_VOLUME, "v")) == ["destroy"]


@pytest.mark.parametrize(
    ("result", "action"),
    [
        ({}, "complete"),
        ({"error": "x"}, "failed"),
        ({"error": "x", "cancelled": True}, "cancelled"),
    ],
)
def test_transfer_has_events_at_its_start_and_end(result: dict, action: str) -> None:
    log = Log()
    row = api.Transfer(
        id="x", kind=api.TRANSFER_KIND_MOVE, owner={"name": "v"}, node_id="a", to_node_id="b"
    )
    about = {"name": "v", "kind": "move", "node": "a", "to": "b"}
    assert log.create(transfer=row) == [("transfer", "create", about)]
    assert log.replace(transfer=copy_with(log.store.get(api.Transfer, "x"), **result)) == []
    ended = copy_with(log.store.get(api.Transfer, "x"), phase=api.TRANSFER_PHASE_DONE)
    assert actions(log.replace(transfer=ended)) == [action]
    assert log.delete(api.TABLE_TRANSFER, "x") == []
