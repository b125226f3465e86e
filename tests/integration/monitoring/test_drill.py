"""`swarmctl drill` against real nodes."""

from tests.support.loopback.cluster import Cluster


def test_drill_fails_until_its_finding_is_accepted(cluster: Cluster) -> None:
    pinned = ("--constraint", "node.role==worker", "--update-monitor", "1ms")
    cluster.do("service", "create", "--name", "db", *pinned, "swarm/demo")
    done = cluster.run("drill")
    assert done.returncode == 2
    assert "manager-1   STAYS DOWN   The managers lose their majority" in done.stdout
    assert "worker-1    STAYS DOWN   db: no other node meets node.role==worker." in done.stdout
    assert "The cluster survives 0 of 2 losses." in done.stdout

    cluster.do("service", "update", "--detach", "--label-add", "swarm.drill=accept", "db")
    (loss,) = cluster.rows("drill", "--lose", "worker-1")
    assert (loss["Lose"], loss["Result"]) == ("worker-1", "accepted")
    cut_short = cluster.run("drill", "--timeout", "1ns")
    assert (cut_short.returncode, "only 1 of 2 losses" in cut_short.stderr) == (1, True)
