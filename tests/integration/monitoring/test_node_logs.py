"""Tests for the logs of tasks that were rejected or have ended."""

import secrets
from collections.abc import Iterator

from swarm import api
from tests.support.loopback.daemon_calls import create_from_spec, script_spec
from tests.support.loopback.daemons import Daemon, Daemons
from tests.support.waiting import until


def test_logs_skip_rejected_tasks_without_a_warning(daemons: Daemons) -> None:
    (node,) = daemons.cluster(1)
    spec = script_spec("refused", "true")
    spec.task.container.hostname = "processes-have-none"
    spec.task.restart.max_attempts = 1
    spec.task.restart.delay_ns = 1
    create_from_spec(node, spec)
    until(lambda: [task.status.state for task in node.tasks()] == [api.TASK_STATE_REJECTED] * 2)
    options = api.LogOptions(tail=-1, stdout=True, stderr=True)
    request = api.ServiceLogsRequest(references=["refused"], options=options)
    assert list(node.control.ServiceLogs(request, timeout=20)) == []


def test_log_follow_ends_when_no_more_output_can_come(daemons: Daemons) -> None:
    (node,) = daemons.cluster(1)
    once, job, web = (
        script_spec(name, "echo one; sleep 0.3; echo two") for name in ("a", "b", "c")
    )
    once.task.restart.condition = api.RESTART_CONDITION_NONE
    job.replicated_job.total_completions = job.replicated_job.max_concurrent = 1
    web.task.restart.delay_ns = 1
    for spec in (once, job, web):
        create_from_spec(node, spec)
    assert list(follow(node, "a")) == list(follow(node, "b")) == [b"one", b"two"]
    (task_id,) = [task.id for task in node.tasks() if task.service_name == "a"]
    assert list(follow(node, task_id)) == [b"one", b"two"]
    lines = follow(node, "c", "a")
    assert {next(lines) for _ in range(2)} | {next(lines) for _ in range(6)} == {b"one", b"two"}
    request = api.RemoveServiceRequest(request_id=secrets.token_hex(8), reference="c")
    node.control.RemoveService(request, timeout=20)
    assert set(lines) <= {b"one", b"two"}


def follow(node: Daemon, *references: str) -> Iterator[bytes]:
    options = api.LogOptions(follow=True, tail=-1, stdout=True, stderr=True)
    request = api.ServiceLogsRequest(references=references, options=options)
    for answer in node.control.ServiceLogs(request, timeout=60):
        assert not answer.warnings
        yield from (line.data for line in answer.lines)
