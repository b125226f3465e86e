"""A state folder of another version gets a clear error, and stays as it is."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from swarm.local import processes
from swarm.local.errors import LocalError
from swarm.local.record import LocalCluster, LocalNode
from swarm.model.cluster.features import OLDER_RELEASE_ADVICE
from swarm.node.errors import StateFormatError
from swarm.node.main import _lock_state_dir, command
from tests.support.paths import ROOT


def describe_files(folder: Path) -> set[tuple[Path, int]]:
    """Return each path with the time of its last change, which a chmod changes too."""
    return {(path, path.stat().st_ctime_ns) for path in (folder, *folder.rglob("*"))}


@pytest.fixture(params=["lock", "node.json", "format-1"])
def older_state(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    """Yield the folder of an older release, and then check that it is unchanged."""
    (tmp_path / request.param).touch()
    before = describe_files(tmp_path)
    yield tmp_path
    assert describe_files(tmp_path) == before


# systemd doesn't restart swarmd after exit code 125.
@pytest.mark.parametrize(("words", "exit_code"), [((), 125), (("check",), 1)])
def test_swarmd_refuses_older_state(older_state: Path, words: tuple[str], exit_code: int) -> None:
    result = CliRunner().invoke(command, ["--state-dir", str(older_state), *words])
    assert result.exit_code == exit_code
    assert OLDER_RELEASE_ADVICE in result.output


def test_local_cluster_refuses_older_state(older_state: Path) -> None:
    node = LocalNode("n1", "worker", "127.0.0.1", 2377, older_state, older_state / "swarmd.sock")
    with pytest.raises(LocalError, match=OLDER_RELEASE_ADVICE):
        processes.start(node, LocalCluster(older_state, "process", "", (node,)))


def test_newer_format_is_refused(tmp_path: Path) -> None:
    (tmp_path / "format-3").touch()
    with pytest.raises(StateFormatError, match="install that version again"):
        _lock_state_dir(tmp_path)
    assert not (tmp_path / "lock").exists()


def test_advice_names_a_page_that_exists() -> None:
    assert (ROOT / OLDER_RELEASE_ADVICE.split()[-1].rstrip(".")).exists()
