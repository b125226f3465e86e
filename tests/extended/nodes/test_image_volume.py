"""A volume that only the image declares survives crashes, updates and power failures."""

from __future__ import annotations

from pathlib import Path

from tests.support.loopback.cluster import Clusters
from tests.support.loopback.volumes import (
    keeps_its_rows,
    keeps_its_volume_until_it_is_pruned,
)
from tests.support.waiting import until


def test_a_database_without_a_volume_option_keeps_its_rows(
    clusters: Clusters, tmp_path: Path
) -> None:
    cluster = clusters.up(1, 0, "oci")
    keeps_its_rows(cluster, tmp_path)
    cluster.do("local", "kill", "--all")  # Simulate a power failure.
    cluster.do("local", "start", "--all")
    until(lambda: cluster.rows_of("db") == 6, saying="another task after the power cut")
    keeps_its_volume_until_it_is_pruned(cluster)
