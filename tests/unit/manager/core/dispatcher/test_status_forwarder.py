"""The latest agent reports are resent to the leader until they are stored."""

import pytest

from swarm import api
from swarm.manager.core.dispatcher.status_forwarder import REPEAT_S, StatusForwarder
from swarm.manager.core.store import Store


def a_status(task: str, state: int) -> api.TaskStatusUpdate:
    return api.TaskStatusUpdate(task_id=task, status=api.TaskStatus(state=state))  # type: ignore[arg-type]


def test_only_latest_status_and_heartbeat_are_forwarded() -> None:
    outgoing = StatusForwarder()
    outgoing.add_heartbeat("n", "s", api.AgentMessage(), 1.0)
    outgoing.add_description("n", api.NodeDescription(hostname="h"), "10.0.0.1", None)
    outgoing.add_heartbeat("n", "s", api.AgentMessage(), 3.0)
    outgoing.add_statuses(
        [a_status("t", api.TASK_STATE_READY), a_status("t", api.TASK_STATE_RUNNING)]
    )
    batch = outgoing.next_batch(4.0)
    assert batch is not None
    (node,) = batch.nodes
    assert (node.description.hostname, node.address) == ("h", "10.0.0.1")
    assert node.age_ns == 1_000_000_000
    assert [u.status.state for u in batch.statuses] == [api.TASK_STATE_RUNNING]
    assert outgoing.next_batch(4.1) is None


def test_status_is_resent_until_stored() -> None:
    outgoing = StatusForwarder()
    outgoing.add_statuses([a_status("t", api.TASK_STATE_READY)])
    assert outgoing.next_batch(0.0) is not None
    assert outgoing.next_batch(REPEAT_S / 2) is None
    again = outgoing.next_batch(REPEAT_S)
    assert again is not None
    assert len(again.statuses) == 1
    older = api.Task(id="t", status=api.TaskStatus(state=api.TASK_STATE_PREPARING))
    outgoing.task_stored("t", older)
    assert outgoing.next_batch(2 * REPEAT_S) is not None
    outgoing.task_stored("t", api.Task(id="t", status=api.TaskStatus(state=api.TASK_STATE_READY)))
    assert outgoing.next_batch(3 * REPEAT_S) is None


def test_new_leader_is_sent_everything_immediately() -> None:
    outgoing = StatusForwarder()
    outgoing.add_statuses([a_status("t", api.TASK_STATE_READY)])
    outgoing.next_batch(0.0)
    outgoing.leader_changed()
    batch = outgoing.next_batch(0.1)
    assert batch is not None
    assert len(batch.statuses) == 1


def test_description_is_resent_until_stored() -> None:
    outgoing = StatusForwarder()
    described = api.Node(
        description=api.NodeDescription(hostname="h"), status=api.NodeStatus(address="a")
    )
    outgoing.add_description("n", described.description, "a", api.Node())

    def told(now: float) -> bool:
        outgoing.add_heartbeat("n", "s", api.AgentMessage(), now)
        batch = outgoing.next_batch(now)
        assert batch is not None
        return batch.nodes[0].HasField("description")

    assert told(0.0)
    assert not told(REPEAT_S / 2)
    outgoing.leader_changed()
    assert told(REPEAT_S / 2)
    assert told(2 * REPEAT_S)
    outgoing.node_stored("n", described)
    assert not told(4 * REPEAT_S)
    outgoing.node_stored("n", api.Node())
    assert told(5 * REPEAT_S), "an older description was stored over it"


def test_stored_description_is_not_sent() -> None:
    outgoing = StatusForwarder()
    row = api.Node(
        description=api.NodeDescription(hostname="h"), status=api.NodeStatus(address="a")
    )
    outgoing.add_description("n", row.description, "a", row)
    outgoing.add_heartbeat("n", "s", api.AgentMessage(), 0.0)
    batch = outgoing.next_batch(0.0)
    assert batch is not None
    assert not batch.nodes[0].HasField("description")


@pytest.mark.parametrize(("connected", "is_kept"), [({"n"}, True), (set[str](), False)])
def test_old_snapshot_keeps_description_of_connected_node(
    connected: set[str], is_kept: bool
) -> None:
    outgoing = StatusForwarder()
    outgoing.add_description("n", api.NodeDescription(hostname="h"), "a", None)
    outgoing.store_replaced(Store(), connected)
    outgoing.add_heartbeat("n", "s", api.AgentMessage(), 0.0)
    batch = outgoing.next_batch(0.0)
    assert batch is not None
    assert batch.nodes[0].HasField("description") == is_kept


def test_deregistration_is_forwarded() -> None:
    outgoing = StatusForwarder()
    outgoing.add_heartbeat("n", "s", api.AgentMessage(goodbye={}), 1.0)
    batch = outgoing.next_batch(1.0)
    assert batch is not None
    assert batch.nodes[0].goodbye


def next_heartbeat(outgoing: StatusForwarder, now: float) -> api.NodeHeartbeat:
    outgoing.add_heartbeat("n", "s", api.AgentMessage(), now)
    return outgoing.next_batch(now).nodes[0]


def test_address_outlasts_the_hello() -> None:
    outgoing, row = StatusForwarder(), api.Node(status={"address": "old"})
    outgoing.add_description("n", row.description, "a", row)
    outgoing.add_description("n", row.description, "", row)
    assert next_heartbeat(outgoing, 0.0).address == "a"


def test_node_may_send_only_a_few_descriptions_at_once() -> None:
    outgoing, sent = StatusForwarder(), 0
    for _ in range(30):
        outgoing.add_description("n", api.NodeDescription(step_results=[{}]), "", None)
        sent += next_heartbeat(outgoing, 0.0).HasField("description")
    assert sent == 10


def test_obsolete_reports_are_never_sent() -> None:
    outgoing = StatusForwarder()
    outgoing.add_statuses([a_status("deleted", api.TASK_STATE_READY)])
    outgoing.store_replaced(Store(), ())
    outgoing.add_session_end("n", "s", 0.0)
    outgoing.leader_changed()
    assert outgoing.next_batch(0.0) is None
    outgoing.add_session_end("n", "s", 0.0)
    assert outgoing.next_batch(1.0).ended_sessions[0].age_ns == 10**9
