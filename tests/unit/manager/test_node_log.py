import logging

import pytest

from swarm import api
from swarm.manager.core.store.changes import StoreChange
from swarm.manager.node_log import log_node_change


def node(state: api.NodeState.ValueType = api.NODE_STATE_READY, **spec: object) -> api.Node:
    return api.Node(
        id="n1",
        description=api.NodeDescription(hostname="w\n1"),
        status=api.NodeStatus(state=state, message="heartbeat failure"),
        spec=api.NodeSpec(**spec),  # type: ignore[arg-type]
    )


@pytest.mark.parametrize(
    ("old", "new", "news"),
    [
        (None, node(), ["joined as a worker"]),
        (node(), node(api.NODE_STATE_DOWN), ["is now down: heartbeat failure"]),
        (node(api.NODE_STATE_DOWN), node(), ["is now ready"]),
        (node(), node(availability=api.NODE_AVAILABILITY_DRAIN), ["is now set to drain"]),
        (node(), node(annotations={"labels": {"a": "b"}}), []),
        (node(), None, ["was removed"]),
    ],
)
def test_each_change_of_state_is_one_line(
    caplog: pytest.LogCaptureFixture, old: api.Node | None, new: api.Node | None, news: list[str]
) -> None:
    caplog.set_level(logging.INFO)
    log_node_change(StoreChange(1, api.TABLE_NODE, old, new))
    assert caplog.messages == [f"node n1 ('w\\n1') {one}" for one in news]
