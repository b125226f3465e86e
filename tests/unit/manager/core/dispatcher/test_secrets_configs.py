"""Secrets and configs go to the nodes whose tasks need them, once, and are withdrawn."""

import pytest

from swarm import api
from swarm.manager.core.store import Store
from swarm.model.images.login import login_for
from swarm.model.messages import copy_with
from tests.support.cores.store import SessionStore


class Manager(SessionStore):
    """A store with services `one` (secret k1, config c1), `both` (k1, k2) and `none`."""

    def __init__(self):
        super().__init__()
        self.create(api.Cluster(id="c", incarnation=1))
        for name in "ab":
            self.create(api.Node(id=name, status=api.NodeStatus(state=2)))
        for key in ("k1", "k2"):
            row = api.Secret(id=key)
            row.spec.annotations.name, row.spec.data = key, f"bytes of {key}".encode()
            self.create(row)
        row = api.Config(id="c1")
        row.spec.annotations.name, row.spec.data = "c1", b"x" * 700_000
        self.create(row)
        self.serve("one", ["k1"], ["c1"])
        self.serve("both", ["k1", "k2"], [])
        self.serve("none", [], [])

    def serve(self, name, secrets, configs):
        spec = api.ServiceSpec()
        for key in secrets:
            spec.task.container.secrets.add(secret_id=key)
        for key in configs:
            spec.task.container.configs.add(config_id=key)
        self.create(api.Service(id=name, name=name, revision=1, task_revision=1))
        self.create(api.ServiceRevision(id=f"{name}.1", service_id=name, revision=1, spec=spec))

    def log_in(self, service, login):
        row = login_for(service, self.store.current_spec(service))
        row.registry_auth = login
        old = self.store.get(api.RegistryLogin, row.id)
        if old is None:
            self.create(row)
        else:
            self.write(lambda draft: draft.replace(copy_with(old, registry_auth=login)))

    def task(self, key, service, node="a"):
        task = api.Task(id=key, service_id=service, slot=1, node_id=node, revision=1)
        task.desired_state, task.status.state = api.TASK_STATE_RUNNING, api.TASK_STATE_ASSIGNED
        self.create(task)

    def ends(self, key):
        self.status(key, api.TASK_STATE_COMPLETE, at=9)

    def stop(self, key):
        task = api.Task()
        task.CopyFrom(self.store.task(key))
        task.desired_state = api.TASK_STATE_SHUTDOWN
        self.write(lambda draft: draft.replace(task))

    def open(self, node="a"):
        self.sessions.open_session(f"s-{node}", node, api.SessionHello(), self.now)

    def flush(self, node="a"):
        """Return the ids of the secrets and configs sent to a node and withdrawn from it."""
        self.now += 0.2
        given, gone = [], []
        for sent in self.sessions.flush(self.store, self.now).messages:
            if sent.session_id != f"s-{node}":
                continue
            message = sent.full_message()
            if message.HasField("dependencies"):
                assert not gone, "before the assignments"
                given += [s.id for s in message.dependencies.secrets]
                given += [c.id for c in message.dependencies.configs]
                given += [login.registry_auth for login in message.dependencies.logins]
            elif message.HasField("assignments"):
                gone += message.assignments.removed_secret_ids
                gone += message.assignments.removed_config_ids
                gone += message.assignments.removed_login_ids
        return given, gone


@pytest.fixture
def manager():
    return Manager()


def test_node_gets_only_secrets_that_its_tasks_need(manager):
    manager.task("t1", "one")
    manager.task("t2", "none", node="b")
    manager.open("a")
    manager.open("b")
    assert manager.flush("a") == (["k1", "c1"], [])
    manager.task("t3", "both", node="b")
    assert manager.flush("b") == (["k1", "k2"], [])


def test_secret_is_sent_once_and_withdrawn_when_unused(manager):
    manager.open()
    manager.task("t1", "one")
    assert manager.flush() == (["k1", "c1"], [])
    manager.task("t2", "both")
    assert manager.flush() == (["k2"], [])
    manager.ends("t1")
    assert manager.flush() == ([], ["c1"])
    manager.stop("t2")
    assert manager.flush() == ([], ["k1", "k2"])
    manager.task("t3", "one")
    assert manager.flush() == (["k1", "c1"], [])


def test_secret_is_kept_for_a_replacement_task(manager):
    manager.open()
    manager.task("t1", "one")
    manager.flush()
    manager.ends("t1")
    manager.task("t2", "one")
    assert manager.flush() == ([], [])


def test_new_session_gets_all_secrets_again(manager):
    manager.task("t1", "one")
    manager.open()
    manager.flush()
    manager.open()
    assert manager.flush() == (["k1", "c1"], [])


def test_agent_gets_all_secrets_again_after_a_snapshot(manager):
    manager.task("t1", "one")
    manager.open()
    manager.flush()
    manager.store = Store.restore(manager.store.snapshot(0, 0, api.ConfState()).pieces())
    assert manager.flush() == (["k1", "c1"], [])


def test_removed_secret_holds_up_no_other_task(manager):
    manager.serve("old", ["gone"], ["gone"])
    manager.task("t1", "old")
    manager.task("t2", "removed")
    manager.task("t3", "one")
    manager.open()
    assert manager.flush() == (["k1", "c1"], [])
    assert not manager.sessions.quarantine.contains(api.TABLE_SERVICE, "removed")


def test_deleted_login_is_not_sent(manager):
    manager.log_in("one", "login")
    manager.task("t1", "one")
    manager.write(lambda draft: draft.delete(api.TABLE_REGISTRY_LOGIN, "one@"))
    manager.open()
    assert manager.flush() == (["k1", "c1"], [])


def test_large_payload_is_split_into_several_messages(manager):
    row = api.Config(id="c2")
    row.spec.annotations.name, row.spec.data = "c2", b"x" * 700_000
    manager.create(row)
    manager.serve("large", [], ["c1", "c2"])
    manager.serve("more", ["k1"], [])
    manager.task("t1", "large")
    manager.task("t2", "more")
    manager.open()
    flushed = manager.sessions.flush(manager.store, manager.now + 1).messages
    kinds = [sent.message.WhichOneof("kind") for sent in flushed]
    assert kinds == ["info", "dependencies", "dependencies", "assignments"]
    assert not [sent for sent in flushed if len(sent.to_bytes()) > 2 << 20]


def test_login_reaches_its_nodes_and_updates_with_next_task(manager):
    manager.log_in("none", "old login")
    manager.task("t1", "none")
    manager.task("t2", "both", node="b")
    manager.open("a")
    manager.open("b")
    assert manager.flush("a") == (["old login"], [])
    manager.open("b")
    assert manager.flush("b") == (["k1", "k2"], [])
    manager.log_in("none", "new login")
    assert manager.flush("a") == ([], [])
    manager.task("t3", "none")
    assert manager.flush("a") == (["new login"], [])
    manager.ends("t1")
    assert manager.flush("a") == ([], [])
    manager.ends("t3")
    assert manager.flush("a") == ([], ["none@"])
