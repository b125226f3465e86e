"""Generated sequences of Compose's commands go as they do with the real Docker Compose.

To try other sequences, or to replay one, set SEEDS to numbers such as "100 101".
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.support.differential.comparison import compare
from tests.support.differential.project import generate_steps
from tests.support.loopback.cluster import Cluster, on_oci

SEEDS = [*map(int, os.environ.get("SEEDS", "").split())] or range(12)


@on_oci
@pytest.mark.parametrize("seed", SEEDS)
def test_generated_steps_are_like_docker_compose(
    cluster: Cluster, dockerd: Path, tmp_path: Path, seed: int
) -> None:
    compare(generate_steps(seed, 30), cluster, dockerd, tmp_path)
