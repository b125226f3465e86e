"""One scrape of a real node, checked by Prometheus' own tool."""

import subprocess

from tests.support.loopback.cluster import Clusters
from tests.support.needs import needs
from tests.support.waiting import until


@needs("promtool")
def test_page_of_a_manager_with_a_container_is_valid(clusters: Clusters) -> None:
    cluster = clusters.up(1, 0, "oci", "--metrics")
    cluster.do("service", "create", "--detach", "--name", "web", "swarm/demo")

    def fetch_complete_page() -> str:
        text = cluster.fetch_metrics("manager-1")
        return text if 'swarm_service_name="web"' in text else ""

    page = until(fetch_complete_page, saying="the page has the container")

    assert "\nswarm_node_manager 1.0\n" in page
    checked = subprocess.run(
        ["promtool", "check", "metrics"], input=page, capture_output=True, text=True
    )
    assert (checked.returncode, checked.stdout + checked.stderr) == (0, "")
