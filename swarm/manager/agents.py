"""Call agents on many nodes at once, for commands such as `stats` and `volume ls`."""

from __future__ import annotations

import asyncio
import logging
import re
import time
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import aclosing, asynccontextmanager, suppress
from itertools import islice
from typing import TYPE_CHECKING, TypeVar

import grpc.aio

from swarm import api
from swarm.api.v1.disk_pb2_grpc import DiskNodeStub
from swarm.api.v1.network_pb2_grpc import NetworkNodeStub
from swarm.api.v1.site_pb2_grpc import SiteNodeStub
from swarm.api.v1.usage_pb2_grpc import TaskNodeStub, UsageNodeStub
from swarm.api.v1.volume_pb2_grpc import VolumeNodeStub
from swarm.host.background import Background
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.controlapi.data.clones import merge_snapshots
from swarm.manager.core.controlapi.data.volumes import find_copy_age_ns
from swarm.manager.core.datasets.snapshots import keeps_snapshots, list_holders
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View, is_down
from swarm.manager.manager import Manager
from swarm.model.calls.message_limits import clamp_message
from swarm.model.cluster.features import SNAPSHOT_LEVEL, level_of_cluster
from swarm.model.limits import (
    AGENT_MESSAGE_BYTES_MAX,
    FROM_NODE,
    NODE_WORK_S_MAX,
    USAGE_REPORTS_MAX,
    VISIT_TIMEOUT_S,
)
from swarm.model.networks.networks import has_networks
from swarm.model.services.sites import TaskVisit, Visit, merge_answers
from swarm.model.text import blank_unprintable, join_lines

if TYPE_CHECKING:
    from swarm.api.v1.volume_pb2_grpc import VolumeNodeAsyncStub

log = logging.getLogger(__name__)

_CONCURRENT_CALLS = 32
# A channel waits this long for the next poll, because a TLS handshake costs a slow node much time.
_IDLE_S = 2.0
_IDLE_CHANNELS_MAX = 32
_ERROR_LENGTH_MAX = 500
# A node reports its own address, so we can't trust it. Only HOST:PORT is accepted, because gRPC
# would also connect to a URI such as "unix:/run/x.sock".
_HOST_AND_PORT = re.compile(r"(\[[\w:.%-]+\]|[\w.-]+):\d+", re.ASCII)

Answer = TypeVar("Answer")
OpenChannel = Callable[[str, str], grpc.aio.Channel]
_USAGE_PERIOD_S = 1.0
# A node that doesn't report its resource usage within this time is left out of the sample.
_USAGE_TIMEOUT_S = 2.0
# Concurrent calls are limited so that they don't starve Raft on the event loop.
_CONCURRENT_USAGE_CALLS = 100
# A node's history changes every 30 s, or when a service is new there.
_REPORT_KEPT_S = 5.0
# Volume calls time out quickly because a user is waiting. Slow nodes finish in the background.
_VOLUME_TIMEOUT_S = 4.0
_PROGRESS_TIMEOUT_S = 1.0
# The node must have time to report that a site hasn't answered.
_VISIT_TIMEOUT_S = VISIT_TIMEOUT_S + 2


class Agents:
    """Makes concurrent calls to agents. `open_channel` takes an address and a node id."""

    def __init__(self, manager: Manager, open_channel: OpenChannel) -> None:
        self._manager = manager
        self.open_channel = open_channel
        self._asking = Background()
        # Maps a node's address and id to a channel that no call uses, and to its expiry.
        self._idle: dict[tuple[str, str], tuple[grpc.aio.Channel, asyncio.TimerHandle]] = {}

    async def close(self) -> None:
        await self._asking.cancel()
        for place in list(self._idle):
            self._close_idle(place)
        await self._asking.wait()

    def addresses(self, node_ids: Iterable[str] | None = None) -> dict[str, str]:
        """Return the agent address of each ready node that has a valid one, keyed by node id.

        Without `node_ids`, the result covers all nodes.
        """
        store = self._manager.store
        nodes = store.nodes() if node_ids is None else filter(None, map(store.node, node_ids))
        return {
            node.id: node.description.images.address
            for node in nodes
            if node.status.state == api.NODE_STATE_READY
            and _HOST_AND_PORT.fullmatch(node.description.images.address)
        }

    @asynccontextmanager
    async def reach(self, node_id: str, subject: str) -> AsyncGenerator[grpc.aio.Channel]:
        """Yield a channel to the node of `subject`. Raise InvalidRequest if it is unreachable."""
        unreachable = FailedPrecondition(f"{subject} is not on a node that can be reached.")
        address = self.addresses([node_id]).get(node_id)
        if address is None:
            raise unreachable
        async with self.open_channel(address, node_id) as channel:
            try:
                yield channel
            except grpc.aio.AioRpcError as error:
                # Don't pass UNAVAILABLE on, or the client would assume that this manager is down
                # and retry on another manager.
                if error.code() == grpc.StatusCode.UNAVAILABLE:
                    raise unreachable from None
                raise

    async def ask(
        self,
        addresses: Mapping[str, str],
        call: Callable[[grpc.aio.Channel, str], Awaitable[Answer]],
        within_s: float,
    ) -> dict[str, Answer]:
        """Run `call` for every node and return the results, keyed by node id.

        Calls that don't finish before the timeout are omitted, but continue in the background.
        """
        limit = asyncio.Semaphore(_CONCURRENT_CALLS)
        answers: dict[str, Answer] = {}

        async def ask(node_id: str, address: str) -> None:
            try:
                async with limit, self.borrow_channel(address, node_id) as channel:
                    answers[node_id] = await call(channel, node_id)
            except grpc.aio.AioRpcError as error:
                # Collapse a multi-line error message into a single log line.
                said = join_lines(error.details() or "")[:_ERROR_LENGTH_MAX]
                log.warning("node %s failed to do what a manager asked: %s", node_id, said)

        asking = [self._asking.spawn(ask(*place)) for place in addresses.items()]
        if asking:
            await asyncio.wait(asking, timeout=within_s)
        return dict(answers)

    @asynccontextmanager
    async def borrow_channel(self, address: str, node_id: str) -> AsyncGenerator[grpc.aio.Channel]:
        """Yield a channel, and keep it unless the call fails. Its certificate may be outdated."""
        place = address, node_id
        channel = self._take_idle(place) if place in self._idle else self.open_channel(*place)
        try:
            yield channel
        except BaseException:
            await channel.close()
            raise
        if place in self._idle or len(self._idle) >= _IDLE_CHANNELS_MAX:
            await channel.close()
        else:
            expiry = asyncio.get_running_loop().call_later(_IDLE_S, self._close_idle, place)
            self._idle[place] = channel, expiry

    def _take_idle(self, place: tuple[str, str]) -> grpc.aio.Channel:
        channel, expiry = self._idle.pop(place)
        expiry.cancel()
        return channel

    def _close_idle(self, place: tuple[str, str]) -> None:
        self._asking.spawn(self._take_idle(place).close())


class Usages:
    """Polls the nodes for their tasks' resource usage, for `stats` and for autoscaling."""

    def __init__(self, agents: Agents) -> None:
        self._agents = agents

    async def follow(
        self, tasks_now: Callable[[], Sequence[api.Task] | None]
    ) -> AsyncGenerator[list[api.TaskUsage], None]:
        """Yield usage samples forever. If `tasks_now` returns None, sample all running tasks."""
        channels: dict[tuple[str, str], grpc.aio.Channel] = {}
        clock = asyncio.get_running_loop().time
        limit = asyncio.Semaphore(_CONCURRENT_USAGE_CALLS)

        async def ask(place: tuple[str, str], task_ids: list[str]) -> list[api.TaskUsage]:
            async with limit:
                if place not in channels:
                    channels[place] = self._agents.open_channel(*place)
                return await _measure_usage(channels[place], place[1], task_ids)

        try:
            while True:
                began = clock()
                wanted = self._by_node(tasks_now())
                for place in channels.keys() - wanted.keys():
                    await channels.pop(place).close()
                answers = await asyncio.gather(*(ask(*one) for one in wanted.items()))
                yield [usage for answer in answers for usage in answer]
                await asyncio.sleep(began + _USAGE_PERIOD_S - clock())
        finally:
            for channel in channels.values():
                await channel.close()

    async def sample_load(self, request: fx.MeasureLoad) -> ev.LoadMeasured:
        """Ask each node once. The tasks of a node that doesn't answer are left out."""
        tasks = [task for of_service in request.tasks_by_service.values() for task in of_service]
        async with aclosing(self.follow(lambda: tasks)) as samples:
            return ev.LoadMeasured(request.tasks_by_service, await anext(samples))

    def _by_node(self, tasks: Sequence[api.Task] | None) -> Mapping[tuple[str, str], list[str]]:
        """Group task ids by node, keyed by (address, node id).

        If `tasks` is None, every node gets an empty list, which requests all of its tasks.
        """
        node_ids = None if tasks is None else {task.node_id for task in tasks}
        places = {key: (at, key) for key, at in self._agents.addresses(node_ids).items()}
        if tasks is None:
            return {place: [] for place in places.values()}
        wanted: dict[tuple[str, str], list[str]] = {}
        for task in tasks:
            if task.node_id in places:
                wanted.setdefault(places[task.node_id], []).append(task.id)
        return wanted


async def _measure_usage(
    channel: grpc.aio.Channel, node_id: str, task_ids: list[str]
) -> list[api.TaskUsage]:
    try:
        request = api.MeasureRequest(task_ids=task_ids)
        answer = await TaskNodeStub(channel).Measure(request, timeout=_USAGE_TIMEOUT_S)
    except grpc.aio.AioRpcError:
        return []
    for usage in answer.tasks:
        usage.node_id = node_id
    return list(answer.tasks)


class UsageReports:
    """Fetches the usage histories of nodes. All callers share each answer for a few seconds."""

    def __init__(self, agents: Agents) -> None:
        self._agents = agents
        self._fetch_by_node: dict[str, asyncio.Task[dict[str, api.NodeUsage | None]]] = {}

    async def fetch(self, node_ids: Collection[str]) -> dict[str, api.NodeUsage]:
        """Return the reports by node id. Nodes that are down, slow or over the limit have none."""
        known = self._fetch_by_node
        new = self._agents.addresses(key for key in node_ids if key not in known)
        if addresses := dict(islice(new.items(), USAGE_REPORTS_MAX - len(known))):
            fetch = asyncio.create_task(self._agents.ask(addresses, _ask_report, _USAGE_TIMEOUT_S))
            known.update(dict.fromkeys(addresses, fetch))
            fetch.get_loop().call_later(_REPORT_KEPT_S, self._forget_reports, addresses)
        fetches = {key: known[key] for key in node_ids if key in known}
        reports = {key: (await asyncio.shield(one)).get(key) for key, one in fetches.items()}
        return {key: report for key, report in reports.items() if report is not None}

    def _forget_reports(self, node_ids: Iterable[str]) -> None:
        for node_id in node_ids:
            del self._fetch_by_node[node_id]


async def _ask_report(channel: grpc.aio.Channel, _node_id: str) -> api.NodeUsage | None:
    try:
        stub = UsageNodeStub(channel)
        report = await stub.Report(api.NodeUsageRequest(), timeout=_USAGE_TIMEOUT_S)
    except grpc.aio.AioRpcError:
        return None  # An open dashboard would fill the log with the same failure.
    return report if report.ByteSize() <= AGENT_MESSAGE_BYTES_MAX else None


class NodeVolumes:
    """Lists and removes named volumes by calling the nodes that hold them."""

    def __init__(self, agents: Agents) -> None:
        self._agents = agents

    async def list(
        self, node_ids: Iterable[str] | None = None
    ) -> dict[str, api.NodeVolumesResponse]:
        """Return the volumes of these nodes or of all, by node id. Silent nodes are omitted."""

        async def ask(channel: grpc.aio.Channel, node_id: str) -> api.NodeVolumesResponse:
            request = api.NodeVolumesRequest()
            answer = await VolumeNodeStub(channel).List(request, timeout=_VOLUME_TIMEOUT_S)
            for one in answer.volumes:
                one.node_id = node_id
            return answer

        return await self._agents.ask(self._agents.addresses(node_ids), ask, _VOLUME_TIMEOUT_S)

    async def find_paths(
        self,
        paths: Sequence[str],
        node_ids: Iterable[str] | None = None,
        *,
        needs_content: bool = False,
    ) -> dict[str, set[str]]:
        """Return the paths that each node has, by node id. Silent nodes are omitted."""

        async def ask(channel: grpc.aio.Channel, _node_id: str) -> set[str]:
            request = api.NodePaths(paths=paths, needs_content=needs_content)
            answer = await VolumeNodeStub(channel).FindPaths(request, timeout=_VOLUME_TIMEOUT_S)
            return {*paths}.intersection(answer.paths)

        return await self._agents.ask(self._agents.addresses(node_ids), ask, _VOLUME_TIMEOUT_S)

    async def list_snapshots(
        self, view: View, datasets: Sequence[api.Dataset]
    ) -> tuple[list[api.VolumeBackup], list[str]]:
        """Return the datasets' snapshots, oldest first, and an error if no node told of some."""
        if level_of_cluster(view.cluster()) < SNAPSHOT_LEVEL:  # Older nodes can't answer.
            return [], []
        pooled = [row for row in datasets if keeps_snapshots(view, row)]

        async def ask(channel: grpc.aio.Channel, node_id: str) -> Sequence[api.VolumeBackup]:
            ids = (row.id for row in pooled if node_id in list_holders(row))
            request = api.NodeSnapshotsRequest(dataset_ids=ids)
            answer = await VolumeNodeStub(channel).ListSnapshots(request, timeout=_VOLUME_TIMEOUT_S)
            clamp_message(answer, FROM_NODE)
            return answer.snapshots

        holder_ids = {key for row in pooled for key in list_holders(row)}
        addresses = self._agents.addresses(k for k in holder_ids if not is_down(view.node(k)))
        answers = await self._agents.ask(addresses, ask, _VOLUME_TIMEOUT_S)
        silent = (row.node_id for row in pooled if answers.keys().isdisjoint(list_holders(row)))
        errors = [f"Node {view.node_name(key)} didn't list its snapshots." for key in {*silent}]
        return merge_snapshots(view, pooled, answers), sorted(errors)

    async def dump_snapshot(
        self, node_id: str, request: api.DumpBackupRequest
    ) -> AsyncGenerator[api.ReadBackupResponse]:
        async with self._agents.reach(node_id, "The snapshot") as channel:
            async for piece in VolumeNodeStub(channel).DumpSnapshot(request):
                yield piece

    async def find_copy_ages(self, view: View, datasets: Sequence[api.Dataset]) -> dict[str, int]:
        """Map each dataset's id to the age of its copy in nanoseconds, if its standby tells it."""
        answers = await self.list({row.standby_node_id for row in datasets if row.standby_node_id})
        ages_ns = ((row.id, find_copy_age_ns(view, row, answers)) for row in datasets)
        return {key: age_ns for key, age_ns in ages_ns if age_ns is not None}

    async def remove(
        self, requests: Mapping[str, api.RemoveNodeVolumesRequest]
    ) -> Sequence[api.VolumeRemoval]:
        """Send each node its request. Results from nodes that time out are omitted."""
        began = time.monotonic()

        async def ask(channel: grpc.aio.Channel, node_id: str) -> Sequence[api.VolumeRemoval]:
            if time.monotonic() > began + _VOLUME_TIMEOUT_S:
                # Skip a removal that was queued for too long, because a service may have started
                # using the volumes in the meantime.
                return ()
            request = requests[node_id]
            answer = await VolumeNodeStub(channel).Remove(request, timeout=_VOLUME_TIMEOUT_S)
            for removal in answer.removals:
                removal.node_id = node_id
            asked = {(place.name, place.generation_id) for place in request.volumes}
            return [one for one in answer.removals if (one.name, one.generation_id) in asked]

        answers = await self._agents.ask(self._agents.addresses(requests), ask, _VOLUME_TIMEOUT_S)
        return [removal for removals in answers.values() for removal in removals]

    async def measure(self, found: Sequence[api.GenerationView]) -> None:
        """Fill in the sizes and times of the generations whose nodes answer."""
        by_place = {(one.node_id, one.id): one for one in found}

        async def ask(channel: grpc.aio.Channel, node_id: str) -> None:
            request = api.NodeGenerationsRequest(ids=[key for at, key in by_place if at == node_id])
            answer = await VolumeNodeStub(channel).Measure(request, timeout=NODE_WORK_S_MAX)
            clamp_message(answer, FROM_NODE)
            for one in answer.generations:
                if (shown := by_place.get((node_id, one.id))) is not None:
                    shown.size_bytes, shown.written_at_ns = one.size_bytes, one.written_at_ns

        addresses = self._agents.addresses({one.node_id for one in found})
        await self._agents.ask(addresses, ask, NODE_WORK_S_MAX)

    @asynccontextmanager
    async def connect(self, node_id: str) -> AsyncGenerator[VolumeNodeAsyncStub]:
        """Yield a stub for one node. Raise InvalidRequest if the node or its call fails."""
        if (address := self._agents.addresses([node_id]).get(node_id)) is None:
            raise FailedPrecondition("The node that gets the data can't be reached.")
        async with self._agents.open_channel(address, node_id) as channel:
            try:
                yield VolumeNodeStub(channel)
            except grpc.aio.AioRpcError as error:
                raise FailedPrecondition(error.details() or "The node has failed.") from None

    async def ask_progress(self, node_ids: Collection[str]) -> dict[str, api.NodeProgressResponse]:
        """Return the progress of the transfers on each node that answers, keyed by node id."""

        async def ask(channel: grpc.aio.Channel, _node_id: str) -> api.NodeProgressResponse:
            request = api.NodeProgressRequest()
            answer = await VolumeNodeStub(channel).Progress(request, timeout=_PROGRESS_TIMEOUT_S)
            clamp_message(answer, FROM_NODE)
            return answer

        return await self._agents.ask(self._agents.addresses(node_ids), ask, _PROGRESS_TIMEOUT_S)


async def measure_disks(
    agents: Agents, request: api.DiskUsageRequest
) -> dict[str, api.NodeDiskUsage]:
    """Return the disk usage of each node that answers, keyed by node id."""

    async def ask(channel: grpc.aio.Channel, _node_id: str) -> api.NodeDiskUsage:
        usage = await DiskNodeStub(channel).Measure(request, timeout=NODE_WORK_S_MAX)
        clamp_message(usage, FROM_NODE)
        return usage

    return await agents.ask(agents.addresses(), ask, NODE_WORK_S_MAX)


async def examine_networks(
    agents: Agents, nodes: Iterable[api.Node]
) -> dict[str, api.ExamineNetworkResponse]:
    """Ask the nodes to test their network connectivity. Return the reports, keyed by node id."""
    addresses = agents.addresses(n.id for n in nodes if has_networks(n.description.data_path))
    request = api.ExamineNetworkRequest(node_ids=addresses)

    async def ask(channel: grpc.aio.Channel, _node_id: str) -> api.ExamineNetworkResponse:
        report = await NetworkNodeStub(channel).Examine(request, timeout=NODE_WORK_S_MAX)
        clamp_message(report, FROM_NODE)
        return report

    return await agents.ask(addresses, ask, NODE_WORK_S_MAX)


async def visit_sites(agents: Agents, visit: Visit) -> list[api.SiteAnswer]:
    """Return an answer for each of the visit's sites, even if no node can be reached."""
    of_proxy = await _visit_proxy(agents, visit)
    direct = visit.select_task_visits(of_proxy).items()
    of_tasks = await asyncio.gather(*(_visit_task(agents, url, one) for url, one in direct))
    return merge_answers(of_proxy, filter(None, of_tasks))


async def _visit_proxy(agents: Agents, visit: Visit) -> list[api.SiteAnswer]:
    urls = visit.request.urls
    for node_id, address in agents.addresses(visit.node_ids).items():
        async with agents.open_channel(address, node_id) as channel:
            with suppress(grpc.aio.AioRpcError):
                found = await SiteNodeStub(channel).Visit(visit.request, timeout=_VISIT_TIMEOUT_S)
                if len(found.answers) == len(urls):
                    return list(map(_clean_answer, urls, found.answers))
    return visit.answer_with_error()


async def _visit_task(agents: Agents, url: str, visit: TaskVisit) -> api.SiteAnswer | None:
    """Return None if the node has an older release, which lacks this method."""
    for node_id, address in agents.addresses([visit.node_id]).items():
        async with agents.open_channel(address, node_id) as channel:
            try:
                stub = SiteNodeStub(channel)
                found = await stub.VisitTask(visit.request, timeout=_VISIT_TIMEOUT_S)
                return _clean_answer(url, found)
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                    return None
    return api.SiteAnswer(url=url, error="the node of its container is silent")


def _clean_answer(url: str, of_node: api.SiteAnswer) -> api.SiteAnswer:
    error = blank_unprintable(of_node.error[:_ERROR_LENGTH_MAX])
    return api.SiteAnswer(url=url, status=of_node.status, error=error)
