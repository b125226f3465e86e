"""`swarmctl port-forward` on the shared cluster. extended/docker runs the same story on Docker."""

from pathlib import Path

from tests.support.conformance.port_forward import check_port_forward
from tests.support.loopback.cluster import Cluster, on_oci


@on_oci
def test_private_port_reaches_this_machine(cluster: Cluster, tmp_path: Path) -> None:
    check_port_forward(cluster, tmp_path / "output")
