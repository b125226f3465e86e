"""A busy service gets more replicas, and `service scale` says who decides their number."""

from tests.support.loopback.cluster import Cluster, on_oci
from tests.support.waiting import until

LABELS = ("cpu=0.01", "max=2", "down-after=2s")


@on_oci
def test_busy_service_grows_to_its_limit(cluster: Cluster) -> None:
    labels = [f"--label=swarm.autoscale.{label}" for label in LABELS]
    limits = ("--limit-cpu=0.1", "--stop-grace-period=0s", "--entrypoint=sh")
    words = ("--detach", "--name=busy", *labels, *limits, "swarm/demo", "-c", "while :; do :; done")
    cluster.do("service", "create", *words)
    until(lambda: len(cluster.running("busy")) == 2)
    scaled = cluster.run("service", "scale", "--detach", "busy=1")
    assert "busy is autoscaled to 2" in scaled.stdout
    assert "swarm.autoscale.min" in scaled.stderr
    assert cluster.rows("service", "ls")[0]["Replicas"] == "2/2"
