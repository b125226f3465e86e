"""What a proxy that balances by itself learns about tasks."""

from types import SimpleNamespace

import pytest

from swarm import api
from swarm.gateways.engine_api.tasks import list_tasks

RUNNING = api.TASK_STATE_RUNNING


@pytest.mark.parametrize(
    ("healths", "is_for_proxy", "states"),
    [
        ("healthy unhealthy starting", True, "running starting starting"),
        ("unhealthy starting", True, "running running"),
        ("healthy unhealthy", False, "running running"),
    ],
)
def test_proxy_skips_unhealthy_tasks_next_to_a_healthy_one(healths, is_for_proxy, states):
    spec = api.ServiceSpec(task={"container": {"health_is_advisory": True}})
    statuses = [api.TaskStatus(state=RUNNING, container={"health": one}) for one in healths.split()]
    views = [
        api.TaskView(task={"desired_state": RUNNING, "status": s}, spec=spec) for s in statuses
    ]
    client = SimpleNamespace(tasks=SimpleNamespace(list=lambda **_: views))
    shown = list_tasks(SimpleNamespace(client=client, filters={}), is_for_proxy=is_for_proxy)
    assert [task["Status"]["State"] for task in shown] == states.split()
