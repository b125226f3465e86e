"""A node reports only the kinds of disk items that its caller knows."""

import asyncio
from unittest.mock import AsyncMock, Mock

from swarm import api
from swarm.worker.api.disks import DiskNode

ALL = api.DiskItemKind.values()


def measure(request: api.DiskUsageRequest) -> list[int]:
    usage = api.NodeDiskUsage(items=[api.DiskItem(kind=kind) for kind in ALL])
    node = DiskNode(Mock(measure=AsyncMock(return_value=usage)))
    answer = asyncio.run(node.Measure(request, Mock()))
    assert len(usage.items) == len(ALL)  # Callers share one measurement.
    return [item.kind for item in answer.items]


def test_caller_gets_each_kind_that_it_names() -> None:
    assert measure(api.DiskUsageRequest(kinds=ALL)) == ALL


def test_caller_of_0_5_gets_no_kind_that_would_crash_it() -> None:
    assert measure(api.DiskUsageRequest()) == [0, 1, 2, 3]
