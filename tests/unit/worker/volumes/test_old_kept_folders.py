"""Tests of the reminder of data that a restore has kept."""

from pathlib import Path
from unittest.mock import AsyncMock

from swarm import api
from swarm.host.trees import tree_bytes
from swarm.manager.core.alerts.problems import problems_of_node
from swarm.manager.core.store import Store
from swarm.model.units import NS_PER_HOUR
from swarm.worker.runtime.driver import Identity
from swarm.worker.volumes.folders import Folders


async def test_replaced_folder_counts_for_a_week_and_stays(tmp_path: Path) -> None:
    for name in ("a.0.replaced", "b.0.moved"):
        (tmp_path / "kept" / name / "data").mkdir(parents=True)
        (tmp_path / "kept" / name / "data/rows").write_bytes(b"x" * 8192)
    runtime = AsyncMock()
    runtime.volumes.find_spare_folder.return_value = tmp_path
    folders = Folders(runtime, Identity("c", "n"), tmp_path)
    size = tree_bytes(tmp_path / "kept/a.0.replaced")
    sizes = [await folders.measure_old_kept(day * 24 * NS_PER_HOUR) for day in (29, 30, 36, 37)]
    assert sizes == [0, size, size, 0]
    assert len(await folders.list_kept()) == 2


def test_reminder_is_a_warning_with_the_size() -> None:
    node = api.Node(id="n", description=api.NodeDescription(old_kept_bytes=1_200_000_000))
    (problem,) = problems_of_node(Store(), node)
    assert problem.is_warning
    assert "1.2GB" in problem.text
