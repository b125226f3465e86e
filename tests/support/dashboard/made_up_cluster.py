"""A manager that only answers the reads of a made-up cluster, whose tasks move all the time.

It lets the dashboard meet more nodes than a machine can run, and names that managers would refuse.
"""

from __future__ import annotations

import math
import os
import random
import threading
import time
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import grpc
from google.protobuf.message import Message

from swarm import api
from swarm.host.keepalive import SERVER_KEEPALIVE
from swarm.manager.core.store import Store
from swarm.manager.core.store.objects import wrap
from swarm.model.messages import copy_with
from swarm.model.nodes.usage import USAGE_POINTS

TASKS_PER_SERVICE = 20
_BATCHES_PER_S = 50
_PAGE = 200
# A task that moves causes these changes: a new task is assigned, it runs, and the old one goes.
_CHANGES_PER_MOVE = 3


class MadeUpCluster:
    """Every node, service and error has `text` in its name."""

    def __init__(self, nodes: int, tasks: int, changes_per_s: int, text: str = "") -> None:
        self._random = random.Random(0)
        self._text = text
        self._moves_per_s = changes_per_s / _CHANGES_PER_MOVE
        self._stopped = threading.Event()
        self._added: list[api.Object] = []
        self._problems = api.WatchProblemsResponse()
        self._nodes = [self._make_node(number) for number in range(nodes)]
        self.reachable_by_manager = {node.id: True for node in self._nodes[:1]}
        admin = api.GetCallerResponse(user=api.User(spec=api.UserSpec(role=api.USER_ROLE_ADMIN)))
        self.answer_by_method: dict[str, Message] = {"GetCaller": admin}
        # These methods stream their answers, and then stay silent. The lists may grow meanwhile.
        self.answers_by_stream: dict[str, list[Message]] = {"Audit": [], "Events": []}
        self.log_lines: list[api.LogLine] = []
        self.log_warnings: list[str] = []
        self.log_requests: list[api.ServiceLogsRequest] = []
        # While this is clear, the listing of a watch and the past lines of a log don't end.
        self.may_finish = threading.Event()
        self.may_finish.set()
        self._services = [
            api.Service(id=self._new_id(), name=f"{text}app-{number}", revision=1, task_revision=1)
            for number in range(tasks // TASKS_PER_SERVICE)
        ]
        self._tasks = [
            self._make_task(service.id, slot + 1, api.TASK_STATE_RUNNING)
            for service in self._services
            for slot in range(TASKS_PER_SERVICE)
        ]

    def add_rows(
        self, store: Store, problems: list[api.Problem], drill: api.DrillResponse | None = None
    ) -> None:
        """Add a store's nodes, services and tasks, which stay as they are."""
        kinds = (api.Node, api.Service, api.ServiceRevision, api.Task)
        self._added += [wrap(row) for kind in kinds for row in store.rows(kind)]
        self._problems.MergeFrom(api.WatchProblemsResponse(problems=problems, drill=drill))

    def print_lines(self, *texts: str, age_s: float = 0, is_forgotten: bool = False) -> None:
        """Add lines to the log of the first task, or of one that has left the store."""
        at_ns, service = time.time_ns() - int(age_s * 1e9), self._services[0]
        origin = api.LogLine(task_id=self._tasks[0].id, timestamp_ns=at_ns)
        if is_forgotten:
            origin.task_id, origin.slot = self._new_id(), TASKS_PER_SERVICE + 1
            origin.service_id, origin.service_name = service.id, service.name
        self.log_lines += [copy_with(origin, data=text.encode()) for text in texts]

    @contextmanager
    def serve(self, socket: Path) -> Generator[dict[str, str]]:
        """Listen on the socket, and yield an environment that points swarmctl to it."""
        streams = {"Watch": _serve(self._watch), "WatchManagers": _serve(self._watch_managers)}
        streams["WatchProblems"] = _serve(lambda: iter([self._problems]))
        for method, answers in self.answers_by_stream.items():
            streams[method] = _serve(partial(self._follow_list, answers))
        streams["Drill"] = _serve(self._drill)
        streams["ServiceLogs"] = grpc.unary_stream_rpc_method_handler(
            self._follow_logs,
            api.ServiceLogsRequest.FromString,
            api.ServiceLogsResponse.SerializeToString,
        )
        empty_answer = grpc.unary_unary_rpc_method_handler(lambda *_: b"")
        for method, answer in self.answer_by_method.items():
            streams[method] = grpc.unary_unary_rpc_method_handler(
                lambda *_, answer=answer: answer.SerializeToString()
            )
        streams["GetUsage"] = grpc.unary_unary_rpc_method_handler(
            _make_usage, api.GetUsageRequest.FromString, api.GetUsageResponse.SerializeToString
        )
        with ThreadPoolExecutor(32) as threads:
            server = grpc.server(threads, options=SERVER_KEEPALIVE)
            server.add_registered_method_handlers("swarm.api.v1.Control", streams)
            server.add_registered_method_handlers("swarm.api.v1.Daemon", {"Info": empty_answer})
            server.add_insecure_port(f"unix:{socket}")
            server.start()
            try:
                yield {**os.environ, "SWARM_HOST": f"unix://{socket}"}
            finally:
                self._stopped.set()
                self.may_finish.set()
                server.stop(None).wait()

    def _watch_managers(self) -> Iterator[api.WatchManagersResponse]:
        while True:
            leader = next(key for key, is_up in self.reachable_by_manager.items() if is_up)
            report = api.WatchManagersResponse(leader_node_id=leader)
            for key, is_up in self.reachable_by_manager.items():
                role = api.RAFT_ROLE_LEADER if key == leader else api.RAFT_ROLE_FOLLOWER
                raft = api.RaftStatus(role=role, term=1)
                report.managers.add(node_id=key, voter=True, reachable=is_up, raft=raft)
            yield report
            if self._stopped.wait(1.0):
                return

    def _drill(self) -> Iterator[api.DrillResponse]:
        response = api.DrillResponse()
        response.losses.add(node_ids=[self._nodes[-1].id])
        yield response

    def _follow_list(self, answers: list[Message]) -> Iterator[Message]:
        sent = 0
        while not self._stopped.wait(1 / _BATCHES_PER_S):
            yield from (new := answers[sent:])
            sent += len(new)

    def _follow_logs(
        self, request: api.ServiceLogsRequest, context: grpc.ServicerContext
    ) -> Iterator[api.ServiceLogsResponse]:
        """Answer as the nodes do. Only the lines that match count for the tail."""
        self.log_requests.append(request)
        options, seen = request.options, len(self.log_lines)
        fold = str.lower if options.ignore_case else str

        def select(lines: list[api.LogLine]) -> list[api.LogLine]:
            recent = (line for line in lines if line.timestamp_ns >= options.since_ns)
            return [line for line in recent if fold(options.grep) in fold(line.data.decode())]

        past = select(self.log_lines[:seen])[-options.tail :]
        for start in range(0, len(past), _PAGE):
            lines = past[start : start + _PAGE]
            yield api.ServiceLogsResponse(lines=lines, is_unsorted=request.backlog_first)
        self.may_finish.wait()
        for warning in self.log_warnings:
            yield api.ServiceLogsResponse(warnings=[warning], is_unsorted=request.backlog_first)
        if request.backlog_first:
            yield api.ServiceLogsResponse(is_complete=True)
        while options.follow and context.is_active() and not self._stopped.wait(1 / _BATCHES_PER_S):
            new = self.log_lines[seen:]
            seen += len(new)
            if lines := select(new):
                yield api.ServiceLogsResponse(lines=lines)

    def _watch(self) -> Iterator[api.WatchResponse]:
        events = [api.WatchEvent(object=one) for one in self._list_objects()]
        for start in range(0, len(events), _PAGE):
            yield api.WatchResponse(events=events[start : start + _PAGE])
        self.may_finish.wait()
        yield api.WatchResponse(current=True)
        began, moved = time.monotonic(), 0
        while not self._stopped.wait(1 / _BATCHES_PER_S):
            due = int((time.monotonic() - began) * self._moves_per_s) - moved
            moved += due
            yield api.WatchResponse(events=[e for _ in range(due) for e in self._move_task()])

    def _list_objects(self) -> Iterator[api.Object]:
        yield from (api.Object(node=node) for node in self._nodes)
        for service in self._services:
            revision = api.ServiceRevision(id=f"{service.id}.1")
            revision.spec.replicated.replicas = TASKS_PER_SERVICE
            revision.spec.task.container.image = f"{self._text}app:1"
            yield from (api.Object(service=service), api.Object(service_revision=revision))
        yield from (api.Object(task=task) for task in self._tasks)
        yield from self._added

    def _move_task(self) -> Iterator[api.WatchEvent]:
        index = self._random.randrange(len(self._tasks))
        old = self._tasks[index]
        new = self._tasks[index] = self._make_task(
            old.service_id, old.slot, api.TASK_STATE_ASSIGNED
        )
        yield api.WatchEvent(object=api.Object(task=new))
        new.status.state = api.TASK_STATE_RUNNING
        yield api.WatchEvent(object=api.Object(task=new))
        yield api.WatchEvent(object=api.Object(task=old), deleted=True)

    def _make_node(self, number: int) -> api.Node:
        node = api.Node(id=self._new_id(), role=api.NODE_ROLE_WORKER)
        node.description.hostname = f"{self._text}node-{number}"
        node.description.resources.CopyFrom(api.Resources(nano_cpus=8 * 10**9, memory_bytes=2**35))
        node.spec.annotations.labels["zone"] = f"{self._text}{number % 3}"
        node.status.state = api.NODE_STATE_READY
        return node

    def _make_task(self, service_id: str, slot: int, state: api.TaskState.ValueType) -> api.Task:
        now_ns = time.time_ns()
        return api.Task(
            id=self._new_id(),
            meta=api.Meta(created_at_ns=now_ns),
            service_id=service_id,
            slot=slot,
            node_id=self._random.choice(self._nodes).id,
            revision=1,
            desired_state=api.TASK_STATE_RUNNING,
            status=api.TaskStatus(state=state, timestamp_ns=now_ns, err=self._text),
            running_at_ns=now_ns,
        )

    def _new_id(self) -> str:
        return "".join(self._random.choices("0123456789abcdefghijklmnopqrstuvwxyz", k=25))


def _make_usage(request: api.GetUsageRequest, _context: object) -> api.GetUsageResponse:
    """Give each node and service the same wave, with a gap about half an hour ago."""
    ages = range(USAGE_POINTS if request.history else 1)
    wave = [math.nan if 50 <= age < 60 else 1.2 + math.sin(age / 7) for age in ages]
    series = api.UsageSeries(
        cpu_cores=wave,
        memory_bytes=[2**33 + value * 2**30 for value in wave],
        disk_bytes=[2**36 + value * 2**28 for value in wave],
    )
    capacity = api.UsageCapacity(cpu_cores=8, memory_bytes=2**35, disk_bytes=2**38)
    service_ids = [""] if request.history and request.service_ids else request.service_ids
    nodes = [api.Usage(id=key, series=series, capacity=capacity) for key in request.node_ids]
    services = [api.Usage(id=key, series=series) for key in service_ids]
    return api.GetUsageResponse(usages=nodes + services)


def _serve(stream: Callable[[], Iterator[Message]]) -> grpc.RpcMethodHandler:
    return grpc.unary_stream_rpc_method_handler(
        lambda *_: (response.SerializeToString() for response in stream())
    )
