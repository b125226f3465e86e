"""A newcomer's first five minutes as root. extended/quickstart has the other variants."""

from tests.support.cluster import Clusters
from tests.support.needs import OCI, needs
from tests.support.quickstart import follow_hints, follow_readme, run_quickstart


@needs(*OCI, "dockerd")
def test_quickstart_and_compose_step_work_as_typed(clusters: Clusters) -> None:
    cluster = clusters.folder()
    output = run_quickstart(cluster, "oci")
    follow_readme(cluster)
    follow_hints(cluster, output)
