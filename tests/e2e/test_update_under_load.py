"""No request fails while an HTTP service is updated, rolled back and drained off a node."""

from __future__ import annotations

from tests.support.loopback.cluster import Cluster, on_oci
from tests.support.loopback.load import HEALTH, PORT, load
from tests.support.waiting import until

UPDATE = (
    "--update-order=start-first",
    "--update-monitor=1s",
    "--rollback-order=start-first",
    "--rollback-monitor=1s",
)


def state(cluster: Cluster) -> str:
    return cluster.do("service", "inspect", "--format", "{{.UpdateStatus.State}}", "web").strip()


@on_oci
def test_no_request_fails_in_update_rollback_or_drain(cluster: Cluster) -> None:
    words = ("--name=web", "--replicas=2", f"-p={PORT}:8000", *UPDATE, *HEALTH, "swarm/demo")
    cluster.do("service", "create", *words)
    for name in cluster.nodes():
        cluster.answer(name, PORT)  # A node may open the port after the tasks run.
    addresses = [cluster.address(name) for name in cluster.nodes()]
    with load(addresses) as seen:
        first = set(cluster.running("web"))
        until(lambda: first <= set(seen.answered_by), saying="every task answers")
        cluster.do("service", "update", "--env-add=VERSION=2", "web")
        assert state(cluster) == "completed"
        second = set(cluster.running("web"))
        assert not first & second
        until(lambda: second <= set(seen.answered_by), saying="every new task answers")
        cluster.do("service", "rollback", "web")
        assert state(cluster) == "rollback_completed"
        third = set(cluster.running("web"))
        assert not second & third
        until(lambda: third <= set(seen.answered_by), saying="every task rolled back to answers")
        drain = ("--availability=drain", "--max-unavailable=1", "worker-1")
        cluster.do("node", "update", *drain)
        assert not cluster.do("node", "ps", "-q", "--filter=desired-state=running", "worker-1")
        fourth = set(cluster.running("web"))
        assert len(fourth) == 2
        assert third - fourth
        until(lambda: fourth <= set(seen.answered_by), saying="every task that moved answers")
    assert seen.failures == []
