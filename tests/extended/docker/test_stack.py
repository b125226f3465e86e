"""Build and deploy the textbook's Compose file on five nodes that use Docker."""

from pathlib import Path

from tests.e2e.test_stack import check_textbook_example
from tests.support.cluster import Clusters


def test_the_textbook_example_on_docker(clusters: Clusters, tmp_path: Path):
    check_textbook_example(clusters.up(3, 2, "docker"), tmp_path)
