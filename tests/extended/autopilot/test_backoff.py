"""The restart delay of a failing task doubles up to its limit, also under a new leader."""

from swarm import api
from swarm.model.time.durations import NS_PER_SECOND
from tests.support.loopback.cluster import Clusters
from tests.support.waiting import until


def test_restarts_back_off_across_a_change_of_leader(clusters: Clusters) -> None:
    cluster = clusters.up(3, 1, "oci")
    cluster.do("swarm", "update", "--task-history-limit=20")
    flags = ("--restart-delay=1s", "--label=swarm.restart.max-delay=8s", "--detach")
    on_worker = "--constraint=node.role==worker"
    cluster.do("service", "create", "--name=web", *flags, on_worker, "swarm/demo", "false")

    def list_tasks() -> list[api.Task]:
        with cluster.connect() as client:
            return sorted((v.task for v in client.tasks.list()), key=lambda t: t.meta.created_at_ns)

    until(lambda: len(list_tasks()) >= 4)
    cluster.do("local", "kill", cluster.leader())
    until(lambda: len(list_tasks()) >= 8)
    restarts = list_tasks()[1:7]
    delays_ns = [task.start_after_ns - task.meta.created_at_ns for task in restarts]
    assert [round(delay / NS_PER_SECOND) for delay in delays_ns] == [1, 1, 2, 4, 8, 8]
    assert all(task.status.timestamp_ns >= task.start_after_ns for task in restarts)

    cluster.do("service", "update", "--force", "--detach", "web")
    forced = until(lambda: [task for task in list_tasks() if task.revision == 2])[0]
    assert (forced.failures, forced.start_after_ns) == (0, 0)
