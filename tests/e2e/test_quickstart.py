"""A newcomer's first five minutes as root. extended/quickstart has the other variants."""

from tests.support.loopback.cluster import Clusters
from tests.support.loopback.quickstart import (
    deploy_visits,
    follow_hints,
    follow_readme,
    run_quickstart,
)
from tests.support.needs import OCI, needs


@needs(*OCI, "dockerd")
def test_quickstart_and_next_steps_work_as_typed(clusters: Clusters) -> None:
    cluster = clusters.folder()
    output = run_quickstart(cluster, "oci")
    deploy_visits(cluster)
    follow_readme(cluster)
    follow_hints(cluster, output)
