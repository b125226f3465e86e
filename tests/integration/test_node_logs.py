"""Tests that following service logs continues after a manager fails."""

import secrets
import threading
from collections.abc import Iterator

import grpc
import pytest

from swarm import api
from tests.support.daemons import Daemon, Daemons, leader_of
from tests.support.waiting import until

TICKS = "i=0; while :; do i=$((i+1)); echo tick $i; sleep 0.1; done"


@pytest.mark.long
def test_followed_logs_continue_after_leader_is_killed(daemons: Daemons) -> None:
    nodes = daemons.cluster(3)
    spec = service("ticks", TICKS)
    spec.replicated.replicas = 3
    leader = leader_of(nodes)
    reader = next(node for node in nodes if node is not leader)
    create(reader, spec)
    until(lambda: len(reader.running()) == 3)
    on_survivors = {task.id for task in reader.tasks() if task.node_id != leader.info().node_id}
    lines: dict[str, list[int]] = {}
    stream = reader.control.ServiceLogs(
        api.ServiceLogsRequest(
            references=["ticks"],
            options=api.LogOptions(follow=True, tail=-1, stdout=True, stderr=True),
        )
    )

    def read() -> None:
        try:
            for answer in stream:
                for line in answer.lines:
                    number = int(line.data.split()[-1])
                    lines.setdefault(line.task_id, []).append(number)
        except grpc.RpcError:
            pass  # The test cancels the stream when it is done.

    thread = threading.Thread(target=read)
    thread.start()
    try:
        until(lambda: len(lines) == 3)
        leader.stop_hard()
        seen = {task: len(lines[task]) for task in on_survivors}
        until(lambda: all(len(lines[task]) > seen[task] + 100 for task in on_survivors), 40)
        # The dead leader's task is rescheduled, and its replacement's log is followed
        # automatically.
        until(lambda: len(lines) == 4, 40)
    finally:
        stream.cancel()
        thread.join()
    for task in on_survivors:
        assert lines[task] == list(range(1, len(lines[task]) + 1)), "none lost, none twice"


def test_logs_skip_rejected_tasks_without_a_warning(daemons: Daemons) -> None:
    (node,) = daemons.cluster(1)
    spec = service("refused", "true")
    spec.task.container.hostname = "processes-have-none"
    spec.task.restart.max_attempts = 1
    spec.task.restart.delay_ns = 1
    create(node, spec)
    until(lambda: [task.status.state for task in node.tasks()] == [api.TASK_STATE_REJECTED] * 2)
    options = api.LogOptions(tail=-1, stdout=True, stderr=True)
    request = api.ServiceLogsRequest(references=["refused"], options=options)
    assert list(node.control.ServiceLogs(request, timeout=20)) == []


def test_log_follow_ends_when_no_more_output_can_come(daemons: Daemons) -> None:
    (node,) = daemons.cluster(1)
    once, job, web = (service(name, "echo one; sleep 0.3; echo two") for name in ("a", "b", "c"))
    once.task.restart.condition = api.RESTART_CONDITION_NONE
    job.replicated_job.total_completions = job.replicated_job.max_concurrent = 1
    web.task.restart.delay_ns = 1
    for spec in (once, job, web):
        create(node, spec)
    assert list(follow(node, "a")) == list(follow(node, "b")) == [b"one", b"two"]
    (task_id,) = [task.id for task in node.tasks() if task.service_name == "a"]
    assert list(follow(node, task_id)) == [b"one", b"two"]
    lines = follow(node, "c", "a")
    assert {next(lines) for _ in range(2)} | {next(lines) for _ in range(6)} == {b"one", b"two"}
    request = api.RemoveServiceRequest(request_id=secrets.token_hex(8), reference="c")
    node.control.RemoveService(request, timeout=20)
    assert set(lines) <= {b"one", b"two"}


def service(name: str, script: str) -> api.ServiceSpec:
    spec = api.ServiceSpec()
    spec.annotations.name = name
    spec.task.container.image = "sh"
    spec.task.container.command.extend(["sh", "-c", script])
    spec.replicated.replicas = 1
    return spec


def create(node: Daemon, spec: api.ServiceSpec) -> None:
    request = api.CreateServiceRequest(request_id=secrets.token_hex(8), spec=spec)
    node.control.CreateService(request, timeout=20)


def follow(node: Daemon, *references: str) -> Iterator[bytes]:
    options = api.LogOptions(follow=True, tail=-1, stdout=True, stderr=True)
    request = api.ServiceLogsRequest(references=references, options=options)
    for answer in node.control.ServiceLogs(request, timeout=60):
        assert not answer.warnings
        yield from (line.data for line in answer.lines)
