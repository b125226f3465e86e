"""Tests for sending assignments to agents and acknowledging their task statuses."""

import pytest

from swarm import api
from swarm.manager.core.dispatcher import sessions
from swarm.manager.core.dispatcher.sessions import UNKNOWN_IMAGE_GRACE_S
from swarm.manager.core.store import Store
from swarm.model.cluster.ca import root_id_of
from swarm.model.images.login import login_for
from swarm.model.limits import TASKS_PER_NODE_MAX
from swarm.model.messages import copy_with
from tests.support.cores.store import SessionStore


class Manager(SessionStore):
    """A store with the nodes a and b, and the services web and db."""

    def __init__(self):
        super().__init__()
        self.create(api.Cluster(id="c", incarnation=3, root_certificate_pem=b"root"))
        for name in "ab":
            self.create(api.Node(id=name, status=api.NodeStatus(state=2)))
        spec = api.ServiceSpec(replicated=api.ReplicatedService(replicas=2))
        for service in ("web", "db"):
            ports = (
                [api.PortConfig(target_port=80, published_port=8080)] if service == "web" else []
            )
            self.create(api.Service(id=service, name=service, revision=1, ports=ports))
            self.create(
                api.ServiceRevision(id=f"{service}.1", service_id=service, revision=1, spec=spec)
            )

    def change(self, obj, **fields):
        new = type(obj)()
        new.CopyFrom(obj)
        for field, value in fields.items():
            new.ClearField(field)
            new.MergeFrom(type(obj)(**{field: value}))
        self.write(lambda draft: draft.replace(new))

    def task(self, key, node="a", service="web", state=api.TASK_STATE_ASSIGNED):
        task = api.Task(
            id=key,
            service_id=service,
            slot=1,
            node_id=node,
            revision=1,
            desired_state=api.TASK_STATE_RUNNING,
            status=api.TaskStatus(state=state),
        )
        self.create(task)

    def open(self, node="a", session="s", incarnation=0, revision=0):
        hello = api.SessionHello(incarnation=incarnation, store_version=revision)
        return self.sessions.open_session(session, node, hello, self.now)

    def flush(self, session="s"):
        """Return the messages that are due for one session, keyed by kind."""
        messages = [message for to, message in self.flush_all() if to == session]
        return {
            message.WhichOneof("kind"): getattr(message, message.WhichOneof("kind"))
            for message in messages
        }

    def next_flush(self):
        """Return the time at which the next message is due, if any is."""
        return self.sessions._due.earliest()

    def outstanding(self):
        """Return the statuses that haven't been acknowledged yet."""
        return list(self.sessions._sessions["s"].reports.waiting.values())

    def flush_all(self):
        """Return all messages that are due, as (session id, message) pairs."""
        flushed = self.sessions.flush(self.store, self.now)
        assert not self.sessions.quarantine.pop_failures()
        return [(sent.session_id, sent.full_message()) for sent in flushed.messages]

    def later(self, session="s"):
        self.now += 0.1
        return self.flush(session)


@pytest.fixture
def manager():
    return Manager()


@pytest.fixture
def opened(manager):
    manager.task("t1")
    manager.open()
    manager.flush()
    return manager


def update(key, state, at=1, **fields):
    return api.TaskStatusUpdate(
        task_id=key, status=api.TaskStatus(state=state, timestamp_ns=at, **fields)
    )


def test_new_session_gets_info_then_all_assignments(manager):
    manager.task("t1")
    manager.task("t2", service="db")
    manager.task("other", node="b")
    manager.task("waits", state=api.TASK_STATE_PENDING)
    manager.open()
    messages = manager.flush()
    assert list(messages) == ["info", "assignments"]
    info = messages["info"]
    assert (info.session_id, info.heartbeat_period_ns, info.node.id) == ("s", 1_000_000_000, "a")
    assert info.root_ids == [root_id_of(b"root")]
    assignments = messages["assignments"]
    assert assignments.complete
    assert (assignments.incarnation, assignments.store_version) == (3, manager.store.store_version)
    assert [task.id for task in assignments.tasks] == ["t1", "t2"]
    assert [row.id for row in assignments.revisions] == ["web.1", "db.1"]
    assert [row.service_id for row in assignments.routes.services] == ["web"]
    assert manager.next_flush() is None


def test_later_messages_contain_only_changes(opened):
    opened.task("t2", service="db")
    opened.change(opened.store.task("t1"), desired_state=api.TASK_STATE_SHUTDOWN)
    assignments = opened.later()["assignments"]
    assert not assignments.complete
    assert [task.id for task in assignments.tasks] == ["t2", "t1"]
    assert [row.id for row in assignments.revisions] == ["db.1"], "web.1 was sent before"
    opened.write(lambda draft: draft.delete(api.TABLE_TASK, "t1"))
    assignments = opened.later()["assignments"]
    assert (list(assignments.tasks), list(assignments.removed_task_ids)) == ([], ["t1"])


def test_status_is_not_echoed_to_its_agent(opened):
    opened.status("t1", api.TASK_STATE_FAILED)
    assert opened.next_flush() is None
    assert opened.later() == {}


def test_first_change_is_immediate_and_later_are_batched(opened):
    opened.now += 5
    opened.task("t2")
    assert [task.id for task in opened.flush()["assignments"].tasks] == ["t2"]
    opened.task("t3")
    opened.task("t4")
    assert opened.flush() == {}
    assert opened.next_flush() == opened.now + 0.1
    assert [task.id for task in opened.later()["assignments"].tasks] == ["t3", "t4"]


def test_lagging_manager_waits_to_catch_up_with_agent(manager):
    manager.open(incarnation=3, revision=manager.store.store_version + 2)
    assert manager.flush() == {}
    assert manager.next_flush() is None
    manager.task("t1")
    assert manager.flush() == {}
    manager.task("t2")
    assert [task.id for task in manager.flush()["assignments"].tasks] == ["t1", "t2"]


def test_older_incarnation_is_ignored_and_newer_is_awaited(manager):
    manager.open(incarnation=2, revision=10_000)
    assert "assignments" in manager.flush()
    manager.open(node="b", session="s2", incarnation=4)
    assert manager.flush("s2") == {}
    manager.change(manager.store.cluster(), incarnation=4)
    assert manager.flush("s2")["assignments"].incarnation == 4


def test_a_second_session_of_a_node_replaces_the_first(opened):
    assert opened.open(session="s2") == "s"
    opened.sessions.close_session("s")
    opened.task("t2")
    flushed = opened.flush_all()
    assert {session for session, _ in flushed} == {"s2"}
    assert [m.assignments.complete for _, m in flushed] == [False, True]
    assert opened.sessions._session_by_node["a"].id == "s2"
    assert "s" not in opened.sessions._sessions


def test_session_info_is_resent_when_it_changes(opened):
    node = api.Node()
    node.CopyFrom(opened.store.node("a"))
    node.spec.annotations.labels["zone"] = "north"
    opened.write(lambda draft: draft.replace(node))
    assert opened.later()["info"].node.spec.annotations.labels["zone"] == "north"
    opened.change(opened.store.node("a"), role=api.NODE_ROLE_MANAGER)
    assert opened.later()["info"].node.role == api.NODE_ROLE_MANAGER
    opened.change(opened.store.node("b"), role=api.NODE_ROLE_MANAGER)
    assert opened.later() == {}, "another node's row is none of its business"
    opened.change(opened.store.cluster(), root_certificate_pem=b"root2")
    assert opened.later()["info"].root_ids == [root_id_of(b"root2")]
    cluster = api.Cluster()
    cluster.CopyFrom(opened.store.cluster())
    cluster.spec.CopyFrom(api.ClusterSpec(heartbeat_period_ns=7))
    opened.write(lambda draft: draft.replace(cluster))
    assert opened.later()["info"].heartbeat_period_ns == 7
    opened.create(api.Member(id="1", raft_id=1, node_id="b", address="b:1"))
    assert opened.later()["info"].managers == [api.ManagerAddress(node_id="b", address="b:1")]
    for state in (api.NODE_STATE_RESTARTING, api.NODE_STATE_READY):
        opened.change(opened.store.node("a"), status={"state": state})
        assert list(opened.later()) == ["info"]
    opened.change(opened.store.node("a"), description={"hostname": "renamed"})
    opened.change(opened.store.cluster(), secrets={"worker_token": "new"})
    assert opened.later() == {}


def test_session_of_a_removed_node_is_closed(opened):
    opened.now += 1
    opened.write(lambda draft: draft.delete(api.TABLE_NODE, "a"))
    assert opened.sessions.flush(opened.store, opened.now).close.keys() == {"s"}


def test_the_ingress_table_follows_tasks_and_is_sent_to_all(opened):
    opened.open(node="b", session="s2")
    opened.flush("s2")
    endpoint = api.PortEndpoint(target_port=80, host="10.0.0.1", port=31000)
    opened.status("t1", api.TASK_STATE_RUNNING, endpoints=[endpoint])
    opened.now += 0.1
    flushed = opened.flush_all()
    assert [session for session, _ in flushed] == ["s", "s2"]
    for _, message in flushed:
        (row,) = message.assignments.routes.backends
        assert (row.service_id, row.task_id, row.endpoints[0].port) == ("web", "t1", 31000)
    opened.change(opened.store.task("t1"), desired_state=api.TASK_STATE_SHUTDOWN)
    assert opened.later("s2")["assignments"].routes == api.Routes(removed_task_ids=["t1"])


def test_backends_on_down_node_are_dropped_until_it_returns(opened):
    opened.status("t1", api.TASK_STATE_RUNNING)
    opened.later()
    node = api.Node()
    node.CopyFrom(opened.store.node("a"))
    node.status.state = api.NODE_STATE_DOWN
    opened.write(lambda draft: draft.replace(node))
    assert opened.later()["assignments"].routes.removed_task_ids == ["t1"]
    node.CopyFrom(opened.store.node("a"))
    node.status.state = 2
    opened.write(lambda draft: draft.replace(node))
    assert len(opened.later()["assignments"].routes.backends) == 1


def test_status_is_relayed_until_stored_then_acknowledged(opened):
    first = update("t1", api.TASK_STATE_RUNNING)
    reported = opened.sessions.ingest_statuses("s", [first], opened.store, opened.now)
    assert reported == [first]
    assert opened.outstanding() == [first]
    assert opened.later() == {}
    opened.status("t1", api.TASK_STATE_RUNNING)
    assert list(opened.later()["acknowledged"].updates) == [first]
    assert opened.outstanding() == []


def test_only_the_latest_status_of_a_task_is_outstanding(opened):
    opened.sessions.ingest_statuses(
        "s", [update("t1", api.TASK_STATE_RUNNING)], opened.store, opened.now
    )
    last = update("t1", api.TASK_STATE_FAILED, at=2)
    opened.sessions.ingest_statuses("s", [last], opened.store, opened.now)
    assert opened.outstanding() == [last]
    opened.status("t1", api.TASK_STATE_RUNNING)
    assert "acknowledged" not in opened.later()


def test_stored_status_is_acknowledged_without_relay(opened):
    opened.status("t1", api.TASK_STATE_FAILED, at=9)
    for known in (update("t1", api.TASK_STATE_FAILED, at=9), update("t1", api.TASK_STATE_RUNNING)):
        reported = opened.sessions.ingest_statuses("s", [known], opened.store, opened.now)
        assert reported == []
        assert list(opened.later()["acknowledged"].updates) == [known]


def test_statuses_of_tasks_that_are_gone_are_acknowledged(opened):
    waiting = update("t1", api.TASK_STATE_RUNNING)
    opened.sessions.ingest_statuses("s", [waiting], opened.store, opened.now)
    opened.write(lambda draft: draft.delete(api.TABLE_TASK, "t1"))
    assert list(opened.later()["acknowledged"].updates) == [waiting]
    gone = update("nobody", api.TASK_STATE_RUNNING)
    assert opened.sessions.ingest_statuses("s", [gone], opened.store, opened.now) == []
    assert list(opened.later()["acknowledged"].updates) == [gone]


def test_node_can_report_only_for_itself(opened):
    opened.task("foreign", node="b")
    reported = opened.sessions.ingest_statuses(
        "s", [update("foreign", api.TASK_STATE_FAILED)], opened.store, opened.now
    )
    assert reported == []
    assert opened.outstanding() == []


def test_new_endpoints_of_a_running_task_are_relayed(opened):
    opened.status("t1", api.TASK_STATE_RUNNING, at=1)
    moved = update("t1", api.TASK_STATE_RUNNING, at=2, endpoints=[api.PortEndpoint(port=5)])
    assert opened.sessions.ingest_statuses("s", [moved], opened.store, opened.now) == [moved]
    opened.status("t1", api.TASK_STATE_RUNNING, at=2, endpoints=[api.PortEndpoint(port=5)])
    assert list(opened.later()["acknowledged"].updates) == [moved]


def test_restored_store_resends_complete_assignments(opened):
    opened.sessions.ingest_statuses(
        "s", [update("t1", api.TASK_STATE_RUNNING)], opened.store, opened.now
    )
    other = Manager()
    other.task("t9")
    other.status("t9", api.TASK_STATE_ACCEPTED)
    opened.store = other.store
    messages = opened.later()
    assignments = messages["assignments"]
    assert assignments.complete
    assert [task.id for task in assignments.tasks] == ["t9"]
    assert [row.id for row in assignments.revisions] == ["web.1"]
    assert [row.service_id for row in assignments.routes.services] == ["web"]
    assert [u.task_id for u in messages["acknowledged"].updates] == ["t1"]


def takes_in(manager, digest):
    """Make node a report that it has the image."""
    node = api.Node()
    node.CopyFrom(manager.store.node("a"))
    node.description.images.digests.append(digest)
    manager.write(lambda draft: draft.replace(node))


def test_image_registered_within_grace_period_is_kept(opened):
    takes_in(opened, "sha256:1")
    assert "image_duties" not in opened.later()
    opened.now += UNKNOWN_IMAGE_GRACE_S / 2
    assert "image_duties" not in opened.flush()
    opened.create(api.Image(id="sha256:1", keeper_node_ids=["a"]))
    duties = opened.later()["image_duties"]
    assert (duties.keep, duties.forget) == (["sha256:1"], [])
    assert [image.id for image in duties.named] == ["sha256:1"]
    opened.now += UNKNOWN_IMAGE_GRACE_S
    assert "image_duties" not in opened.flush()


def test_keeper_gets_the_image_with_each_new_login(opened):
    spec = api.ServiceSpec(task={"container": {"image": "anna/web:1"}})
    opened.change(opened.store.revision_row("web", 1), spec=spec)
    opened.change(opened.store.service("web"), image_keeper_ids=["a"])
    assert opened.later()["image_duties"].for_services == {"anna/web:1": ""}
    opened.create(copy_with(login_for("web", spec), registry_auth="secret"))
    assert opened.later()["image_duties"].for_services == {"anna/web:1": "secret"}
    opened.change(opened.store.service("web"), image_keeper_ids=["b"])
    assert not opened.later()["image_duties"].for_services


def test_returning_agent_learns_that_it_has_no_duties(opened):
    hello = api.SessionHello(description={"images": {"address": "a:2382"}})
    opened.sessions.open_session("s2", "a", hello, opened.now)
    assert opened.flush("s2")["image_duties"] == api.ImageDuties()


def test_unregistered_image_is_eventually_dropped(opened):
    takes_in(opened, "sha256:1")
    opened.later()
    opened.status("t1", api.TASK_STATE_RUNNING)  # The image timer must not delay other messages.
    assert opened.next_flush() <= opened.now + 0.1
    opened.later()
    opened.now = opened.next_flush()
    assert opened.flush()["image_duties"].forget == ["sha256:1"]
    assert opened.next_flush() is None


def test_node_that_is_no_keeper_learns_an_images_new_names(opened):
    """A node that leaves keeps only the images whose names it knows."""
    takes_in(opened, "sha256:1")
    opened.later()
    opened.create(api.Image(id="sha256:1", names=["app:1"], keeper_node_ids=["b"]))
    assert opened.later()["image_duties"].named[0].names == ["app:1"]
    opened.change(opened.store.image("sha256:1"), names=["app:2"])
    assert opened.later()["image_duties"].named[0].names == ["app:2"]
    opened.change(opened.store.image("sha256:1"), keeper_node_ids=[])
    assert opened.next_flush() is None


def test_removed_image_is_forgotten_immediately(opened):
    opened.create(api.Image(id="sha256:1", keeper_node_ids=["b"]))
    takes_in(opened, "sha256:1")
    opened.later()
    opened.write(lambda draft: draft.delete(api.TABLE_IMAGE, "sha256:1"))
    assert opened.later()["image_duties"].forget == ["sha256:1"]


def test_flush_yields_when_many_agents_connect_together(manager, monkeypatch):
    monkeypatch.setattr(sessions, "_SHARED_PER_TURN", 10)
    manager.task("t1")
    for number in range(3):
        manager.create(api.Node(id=f"n{number}", status=api.NodeStatus(state=2)))
        manager.open(node=f"n{number}", session=f"s{number}")
    turns = [manager.sessions.flush(manager.store, manager.now) for _ in range(4)]
    assert [{one.session_id for one in turn.messages} for turn in turns] == [
        {"s0"},
        {"s1"},
        {"s2"},
        set(),
    ]
    assert [turn.more for turn in turns] == [True, True, False, False]


def test_dataset_reaches_its_node_and_is_withdrawn(opened):
    opened.create(api.Dataset(id="d", node_id="a", generation={"id": "g", "incarnation": 3}))
    assert [row.id for row in opened.later()["assignments"].data.datasets] == ["d"]
    opened.write(lambda draft: draft.delete(api.TABLE_DATASET, "d"))
    assignments = opened.later()["assignments"]
    assert assignments.HasField("data")
    assert not assignments.data.datasets


def test_status_is_kept_while_the_store_may_lack_its_task(manager):
    manager.open(incarnation=3, revision=manager.store.store_version + 1)
    reported = manager.sessions.ingest_statuses(
        "s", [update("t1", api.TASK_STATE_RUNNING)], manager.store, 10
    )
    assert reported == []
    assert manager.flush() == {}
    manager.task("t1")
    assert "acknowledged" not in manager.later()
    manager.status("t1", api.TASK_STATE_RUNNING)
    assert [done.task_id for done in manager.later()["acknowledged"].updates] == ["t1"]


def test_status_of_removed_task_is_acked_after_catch_up(manager):
    manager.open(incarnation=3, revision=manager.store.store_version + 1)
    manager.sessions.ingest_statuses(
        "s", [update("gone", api.TASK_STATE_RUNNING)], manager.store, 10
    )
    assert manager.flush() == {}
    manager.task("t1")
    assert [done.task_id for done in manager.later()["acknowledged"].updates] == ["gone"]


def running(task_id):
    return update(task_id, api.TASK_STATE_RUNNING)


def test_late_manager_forwards_statuses_after_catching_up(manager):
    manager.open(incarnation=3, revision=manager.store.store_version + 2)
    updates = [running("own"), running("foreign")]
    assert manager.sessions.ingest_statuses("s", updates, manager.store, manager.now) == []
    assert manager.later() == {}
    manager.task("own")
    manager.task("foreign", node="b")
    assert manager.sessions.flush(manager.store, manager.now + 1).statuses == [running("own")]


def test_agent_that_claims_to_be_ahead_cannot_fill_memory(manager):
    manager.open(incarnation=3, revision=2**53)
    updates = [running(f"t{number}") for number in range(TASKS_PER_NODE_MAX + 1)]
    assert manager.sessions.ingest_statuses("s", updates, manager.store, manager.now) == []
    assert manager.sessions.flush(manager.store, manager.now).close.keys() == {"s"}


def test_task_of_a_node_is_sent_only_once_it_is_assigned(opened):
    opened.task("t2", service="db", state=api.TASK_STATE_NEW)
    opened.status("t2", api.TASK_STATE_PENDING)
    assert opened.next_flush() is None
    opened.status("t2", api.TASK_STATE_ASSIGNED)
    assignments = opened.later()["assignments"]
    assert [task.id for task in assignments.tasks] == ["t2"]
    fields = {field.name for field, _ in assignments.ListFields()}
    assert fields == {"incarnation", "store_version", "tasks", "revisions"}
    opened.sessions.ingest_statuses("s", [running("t2")], opened.store, opened.now)
    opened.status("t2", api.TASK_STATE_RUNNING)
    assert opened.later() == {"acknowledged": api.StatusAck(updates=[running("t2")])}


def test_outdated_and_foreign_statuses_are_only_acknowledged(opened):
    opened.task("foreign", node="b")
    opened.status("t1", api.TASK_STATE_RUNNING, at=2)
    updates = [running("t1"), running("foreign")]
    assert opened.sessions.ingest_statuses("s", updates, opened.store, opened.now) == []
    assert opened.later()["acknowledged"].updates == updates


def test_routes_in_a_heartbeat_never_overtake_own_tasks(manager):
    def assignments():
        return manager.sessions.answer_heartbeat("s", manager.store, 1).full_message().assignments

    manager.open()
    assert assignments() == api.Assignments()
    manager.flush()
    assert assignments() == api.Assignments()
    manager.task("foreign", node="b", state=api.TASK_STATE_RUNNING)
    assert assignments().store_version == manager.store.store_version
    manager.task("own", state=api.TASK_STATE_RUNNING)
    assert assignments() == api.Assignments()


def test_closed_session_is_forgotten_while_it_waits(manager):
    manager.open(session="old", incarnation=4)
    assert not manager.sessions.flush(manager.store, manager.now).close
    manager.open()
    assert not manager.sessions.is_open("old")
    manager.sessions.close_session("s")
    manager.sessions.large_message_sent("s")
    manager.task("t1")
    assert manager.flush_all() == []


def test_dataset_of_an_earlier_incarnation_is_withheld(manager):
    manager.create(api.Dataset(id="d", node_id="a", generation={"id": "g", "incarnation": 2}))
    manager.open()
    complete = manager.flush()["assignments"]
    assert complete.HasField("data")
    assert not complete.data.datasets
    assert complete.data_path_port


def test_both_nodes_of_a_move_get_their_steps(opened):
    opened.open("b", "other")
    opened.flush()
    opened.create(api.Transfer(id="m", kind=api.TRANSFER_KIND_MOVE, node_id="a", to_node_id="b"))
    opened.now += 0.1
    told = {to for to, sent in opened.flush_all() if sent.assignments.HasField("data")}
    assert told == {"s", "other"}


def test_agent_with_many_old_revisions_gets_all_tasks_again(opened):
    complete = []
    for revision in range(2, 20):
        opened.create(api.ServiceRevision(id=f"db.{revision}", service_id="db", revision=revision))
        opened.create(
            copy_with(opened.store.task("t1"), id="t2", service_id="db", revision=revision)
        )
        opened.later()
        opened.write(lambda draft: draft.delete(api.TABLE_TASK, "t2"))
        complete += [revision] * opened.later()["assignments"].complete
    assert complete == [13]


def test_failed_message_is_replaced_by_the_full_state(opened, monkeypatch):
    opened.task("t2")
    opened.now = 20.0
    with monkeypatch.context() as planted:
        planted.setattr(Store, "task", None)
        assert not opened.sessions.flush(opened.store, opened.now).messages
    assert opened.sessions.quarantine.pop_failures()
    opened.now += sessions.FLUSH_RETRY_S
    assignments = opened.flush()["assignments"]
    assert (len(assignments.tasks), assignments.routes.complete) == (2, True)
    assert not opened.sessions.quarantine.contains(api.TABLE_NODE, "a")


def test_agent_gets_a_domain_without_its_passwords(manager):
    spec = api.ServiceSpec(domains=[{"name": "a.org", "port": 80, "passwords": {"ann": "hash"}}])
    manager.create(api.Service(id="site", name="site", revision=1))
    manager.create(api.ServiceRevision(id="site.1", service_id="site", revision=1, spec=spec))
    manager.task("t1", service="site")
    manager.open()
    [revision] = manager.flush()["assignments"].revisions
    assert list(revision.spec.domains) == [api.Domain(name="a.org", port=80)]
    assert manager.store.spec("site", 1) == spec
