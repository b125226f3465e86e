"""An agent reports the bind sources that have files, and doesn't create those of other nodes."""

from dataclasses import replace
from pathlib import Path

import pytest

from swarm.model.docker.mounts import parse_volume
from swarm.worker.runtime.driver import RuntimeRefused
from swarm.worker.runtime.mounts import check_bind_sources
from tests.support.agent.runtimes import make_run


def test_files_and_read_only_folders_with_files_are_found(tmp_path: Path) -> None:
    for folder in ("site", "data", "empty"):
        (tmp_path / folder).mkdir()
    for file in ("conf", "site/index", "data/rows"):
        (tmp_path / file).touch()
    texts = ("conf:/a", "site/:/b:ro", "data:/c", "empty:/d:ro", "missing:/e:ro")
    run = make_run("t", "t", "image", mounts=[parse_volume(f"{tmp_path}/{t}") for t in texts])
    assert check_bind_sources(run) == [f"{tmp_path}/conf", f"{tmp_path}/site"]


def test_required_path_is_refused_only_if_it_is_missing(tmp_path: Path) -> None:
    run = make_run("t", "t", "image", mounts=[parse_volume(f"{tmp_path}/conf:/a")])
    run = replace(run, required_paths={f"{tmp_path}/conf": "n1"})
    with pytest.raises(RuntimeRefused, match="conf is missing on this node, but n1 has it"):
        check_bind_sources(run)
    # An earlier task may have created this folder, and its replica must be able to restart.
    (tmp_path / "conf").mkdir()
    assert check_bind_sources(run) == []
