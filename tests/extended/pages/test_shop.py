"""The releases of examples/shop give the same results with `compose up -d`."""

from pathlib import Path

from tests.e2e.test_shop import COMPOSE_UP, check_releases, pytestmark
from tests.support.cluster import Clusters

__all__ = ["pytestmark"]


def test_compose_up_releases_like_stack_deploy(clusters: Clusters, tmp_path: Path) -> None:
    check_releases(clusters.up(2, 0, "oci"), tmp_path, COMPOSE_UP)
