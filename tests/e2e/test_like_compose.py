"""A project's second day goes as it does with the real Docker Compose."""

from __future__ import annotations

from pathlib import Path

from tests.support.differential.comparison import ACCEPTED, compare
from tests.support.loopback.cluster import Cluster, on_oci

STEPS = """
    edit worker presence; up -d; crash db
    edit app.conf; edit site/index; edit password; edit web environment; restart db
    stop; edit conf/site; edit note; start web
    push; edit db command; up -d
    pull; push; edit web command; run --rm -T web /look
    up -d -V web
    down; up -d db
    down -v; up -d --pull always db
"""


@on_oci
def test_second_day_is_like_docker_compose(cluster: Cluster, dockerd: Path, tmp_path: Path) -> None:
    steps = [step.strip() for step in STEPS.strip().replace("\n", ";").split(";")]
    compare(steps, cluster, dockerd, tmp_path)


def test_each_accepted_difference_has_its_row() -> None:
    page = (Path(__file__).parents[2] / "docs/reference/differences.md").read_text()
    assert [topic for topic in ACCEPTED if f"\n| {topic} |" not in page] == []
