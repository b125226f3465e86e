"""The quickstart says what it removes."""

from unittest.mock import Mock

import pytest

from swarm.local import cluster, quickstart, record
from swarm.local.errors import LocalError


@pytest.mark.parametrize("exists", [False, True])
def test_second_run_names_the_cluster_that_it_removes(tmp_path, monkeypatch, capsys, exists):
    monkeypatch.setattr("sys.argv", ["quickstart", "--dir", str(tmp_path)])
    monkeypatch.setattr("signal.signal", Mock())
    monkeypatch.setattr(record, "exists", lambda _: exists)
    monkeypatch.setattr(cluster, "clear", Mock(side_effect=LocalError("busy")))
    assert quickstart.main() == 1
    assert (f"Removing the earlier cluster in {tmp_path}" in capsys.readouterr().out) == exists
