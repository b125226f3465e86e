"""Tests for which nodes the call GetUsage asks, and how it adds up their answers."""

import asyncio
import math
import time
from types import SimpleNamespace

import grpc.aio
import pytest

from swarm import api
from swarm.manager import agents
from swarm.manager.agents import Agents, UsageReports
from swarm.manager.api.cluster.usage import UsageMethods
from swarm.manager.core.requests import rights
from swarm.model.limits import USAGE_NODES_PER_CALL_MAX, USAGE_REPORTS_MAX
from swarm.model.nodes.usage import USAGE_POINTS


class UsageManager:
    """A manager's store, and agents that report the memory of their services."""

    def __init__(self):
        self.node_by_id, self.report_by_node, self.tasks, self.asked = {}, {}, [], []
        self.node, self.nodes = self.node_by_id.get, self.node_by_id.values
        manager = SimpleNamespace(store=self)
        self.methods = UsageMethods(manager, None, UsageReports(Agents(manager, self.open_channel)))

    def tasks_of_service(self, service_id):
        return [task for task in self.tasks if task.service_id == service_id]

    def add_node(self, node_id, state=api.NODE_STATE_READY, **memory_by_service):
        node = self.node_by_id[node_id] = api.Node(id=node_id, status=api.NodeStatus(state=state))
        node.description.images.address = f"{node_id}:1"
        report = self.report_by_node[node_id] = api.NodeUsage()
        report.machine.memory_bytes[:], report.capacity.memory_bytes = [7, 6], 8
        for service_id, points in memory_by_service.items():
            report.services[service_id].memory_bytes[:] = points
            task = api.Task(service_id=service_id, node_id=node_id)
            task.status.state, task.meta.updated_at_ns = api.TASK_STATE_RUNNING, time.time_ns()
            self.tasks.append(task)

    def open_channel(self, _address, node_id):
        async def call(*_, **__):
            self.asked.append(node_id)
            if node_id not in self.report_by_node:
                code, metadata = grpc.StatusCode.DEADLINE_EXCEEDED, grpc.aio.Metadata()
                raise grpc.aio.AioRpcError(code, metadata, metadata)
            return self.report_by_node[node_id]

        return SimpleNamespace(unary_unary=lambda *_, **__: call, close=lambda: asyncio.sleep(0))

    async def get_usage(self, **fields):
        """Return the memory that a viewer sees, with None for a gap, and whether it is partial."""
        answer = await self.methods.GetUsage(api.GetUsageRequest(**fields), None)
        viewer = api.User(spec=api.UserSpec(role=api.USER_ROLE_VIEWER))
        list(rights.hide_fields(self, viewer, answer))
        return {
            one.id: (
                [None if math.isnan(n) else n for n in one.series.memory_bytes],
                one.is_partial,
            )
            for one in answer.usages
        }


@pytest.fixture
def cluster():
    return UsageManager()


async def test_services_are_added_up_by_age_and_keep_gaps(cluster):
    cluster.add_node("a", web=[1, 2, math.nan, 4], db=[100])
    cluster.add_node("b", web=[10, 20])
    cluster.add_node("idle")
    latest = await cluster.get_usage(service_ids=["web", "db", "web", "removed"])
    assert latest == {"web": ([11], False), "db": ([100], False), "removed": ([], False)}
    assert cluster.asked == ["a", "b"]
    history = await cluster.get_usage(node_ids=["a"], service_ids=["web", "db"], history=True)
    assert history == {"a": ([7, 6], False), "": ([111, 22, None, 4], False)}


async def test_history_survives_scaling_down(cluster):
    cluster.add_node("a", web=[1, 1])
    cluster.add_node("b", web=[0, 5])
    cluster.tasks.pop()
    assert await cluster.get_usage(service_ids=["web"], history=True) == {"": ([1, 6], False)}


async def test_down_and_silent_nodes_make_the_answer_partial(cluster):
    cluster.add_node("a", web=[1], db=[2])
    cluster.add_node("down", api.NODE_STATE_DOWN, web=[10])
    cluster.add_node("silent", db=[20])
    del cluster.report_by_node["silent"]
    latest = await cluster.get_usage(node_ids=["down"], service_ids=["web", "db"])
    assert latest == {"down": ([], True), "web": ([1], False), "db": ([2], True)}
    assert await cluster.get_usage(service_ids=["web"], history=True) == {"": ([1], True)}
    assert "down" not in cluster.asked


async def test_absurd_points_of_a_node_become_gaps(cluster):
    cluster.add_node("a", web=[math.inf, -1, *[1] * 10_000])
    expected = [None, None, *[1] * (USAGE_POINTS - 2)]
    assert await cluster.get_usage(service_ids=["web"], history=True) == {"": (expected, False)}


async def test_large_service_leaves_room_for_small_ones(cluster):
    for number in range(2 * USAGE_NODES_PER_CALL_MAX):
        cluster.add_node(f"n{number}", everywhere=[1])
    cluster.add_node("last", db=[2])
    latest = await cluster.get_usage(service_ids=["everywhere", "db"])
    assert latest == {"everywhere": ([USAGE_NODES_PER_CALL_MAX - 1], True), "db": ([2], False)}
    assert len(cluster.asked) == USAGE_NODES_PER_CALL_MAX


async def test_many_calls_share_a_limited_number_of_reports(cluster, monkeypatch):
    monkeypatch.setattr(agents, "_REPORT_KEPT_S", 3600)
    node_ids = [f"n{number}" for number in range(2 * USAGE_REPORTS_MAX)]
    for node_id in node_ids:
        cluster.add_node(node_id)
    pages = [node_ids[start : start + 60] for start in range(0, len(node_ids), 20)]
    await asyncio.gather(*(cluster.get_usage(node_ids=page) for page in pages))
    assert sorted(cluster.asked) == sorted(node_ids[:USAGE_REPORTS_MAX])


async def test_node_is_asked_again_when_its_report_is_old(cluster, monkeypatch):
    monkeypatch.setattr(agents, "_REPORT_KEPT_S", 0)
    cluster.add_node("a")
    for _ in range(2):
        await cluster.get_usage(node_ids=["a"])
    assert cluster.asked == ["a", "a"]
