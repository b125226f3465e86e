"""Scheduled jobs on three managers and a worker, while managers are killed."""

import threading
import time
from collections.abc import Generator
from contextlib import contextmanager, suppress
from itertools import pairwise
from pathlib import Path

import pytest

from swarm import api
from swarm.client import Client, SwarmError
from swarm.model.time.durations import NS_PER_SECOND
from tests.support.loopback.cluster import Cluster, Clusters, on_oci
from tests.support.waiting import until

PERIOD_NS = 5 * NS_PER_SECOND


class Diary:
    """The runs and the left-out times that a job's row has shown."""

    def __init__(self) -> None:
        self.due_ns_by_run: dict[int, int] = {}
        self.left_out: set[int] = set()
        self.handled_ns = 0

    def record(self, service: api.Service) -> None:
        for run in (service.schedule.previous_run, service.run):
            if run.number:
                self.due_ns_by_run[run.number] = run.due_ns
        if (left_out := service.schedule.left_out).first_ns:
            self.left_out.update(range(left_out.first_ns, left_out.last_ns + 1, PERIOD_NS))
        self.handled_ns = service.schedule.due_ns

    def await_runs(self, count: int) -> None:
        wanted = len(self.due_ns_by_run) + count
        until(lambda: len(self.due_ns_by_run) >= wanted, timeout_s=60 + 5 * count)

    def check_each_time_once(self) -> None:
        started = sorted(self.due_ns_by_run.values())
        expected = range(started[0], self.handled_ns + 1, PERIOD_NS)
        assert sorted([*started, *self.left_out]) == list(expected)


@contextmanager
def job_every_five_seconds(cluster: Cluster, *command: str) -> Generator[Diary]:
    cluster.do("swarm", "update", "--task-history-limit", "100")
    flags = ("--mode", "replicated-job", "--label", "swarm.schedule=*/5 * * * * *")
    cluster.do("service", "create", "--name", "tick", *flags, "swarm/demo", *command)
    diary, is_over = Diary(), threading.Event()

    def read_rows(client: Client) -> None:
        while not is_over.wait(0.05):
            with suppress(SwarmError):
                diary.record(client.services.get("tick").service)

    with cluster.connect() as client:
        reader = threading.Thread(target=read_rows, args=(client,))
        reader.start()
        try:
            yield diary
        finally:
            is_over.set()
            reader.join()
    diary.check_each_time_once()


@pytest.fixture
def four_nodes(clusters: Clusters) -> Cluster:
    return clusters.up(3, 1, "oci", detects_failures=True)


@pytest.mark.timeout(300)
def test_each_time_runs_once_while_leaders_die(four_nodes: Cluster) -> None:
    with job_every_five_seconds(four_nodes, "true") as diary:
        for _ in range(5):
            diary.await_runs(6)
            leader = four_nodes.leader()
            four_nodes.do("local", "kill", leader)
            diary.await_runs(1)
            four_nodes.do("local", "start", leader)
    with four_nodes.connect() as client:
        assert len(client.services.history("tick").revisions) == 1
        assert client.services.get("tick").service.run.number >= 35


def test_one_run_catches_up_after_all_managers_stop(four_nodes: Cluster) -> None:
    managers = [node.name for node in four_nodes.read_record().managers]
    with job_every_five_seconds(four_nodes, "true") as diary:
        diary.await_runs(1)
        four_nodes.do("local", "kill", *managers)
        stopped_ns = time.time_ns()
        time.sleep(20)  # The outage is what this test is about.
        back_ns = time.time_ns()
        four_nodes.do("local", "start", *managers)
        diary.await_runs(2)
    assert sum(stopped_ns < ns < back_ns for ns in diary.due_ns_by_run.values()) <= 1
    assert sum(stopped_ns < ns < back_ns for ns in diary.left_out) >= 3


def test_slow_job_never_overlaps_itself(four_nodes: Cluster) -> None:
    with job_every_five_seconds(four_nodes, "sleep", "7") as diary:
        diary.await_runs(4)
    assert diary.left_out
    with four_nodes.connect() as client:
        tasks = sorted((view.task for view in client.tasks.list()), key=lambda task: task.run)
    for earlier, later in pairwise(tasks):
        assert earlier.status.state == api.TASK_STATE_COMPLETE
        assert earlier.status.timestamp_ns <= later.meta.created_at_ns
    assert "skipped, because run" in four_nodes.do("explain", "service", "tick")


@on_oci
def test_compose_verbs_start_no_run(cluster: Cluster, sdk: Client, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(
        "services: {report: {image: swarm/demo, command: echo ready, "
        "deploy: {mode: replicated-job, labels: {swarm.schedule: 0 0 29 2 *}}}}"
    )

    def compose(*words: str) -> str:
        return cluster.do("compose", "-p", "shop", "-f", str(tmp_path / "compose.yaml"), *words)

    compose("up", "--wait")
    compose("up", "-d")
    assert len(sdk.services.history("shop_report").revisions) == 1
    compose("stop")
    assert sdk.services.get("shop_report").service.schedule.suspended
    compose("start")
    assert sdk.services.get("shop_report").service.schedule.next_ns
    assert not sdk.tasks.list()
    assert "ready" in compose("run", "--rm", "report")
    compose("down")
