"""The quickstart says what it removes, and never removes a volume."""

from unittest.mock import Mock

import pytest

from swarm.local import cluster, quickstart, record
from swarm.local.errors import LocalError


@pytest.mark.parametrize(("exists", "has_volume"), [(False, False), (True, False), (True, True)])
def test_second_run_removes_only_a_cluster_without_data(
    tmp_path, monkeypatch, capsys, exists, has_volume
):
    if has_volume:
        (tmp_path / "worker/generations/g1/db/_data").mkdir(parents=True)
    earlier = Mock(folder=tmp_path, nodes=[Mock(state_dir=tmp_path)])
    monkeypatch.setattr(record, "load", lambda _: earlier)
    monkeypatch.setattr("sys.argv", ["quickstart", "--dir", str(tmp_path)])
    monkeypatch.setattr("signal.signal", Mock())
    monkeypatch.setattr(record, "exists", lambda _: exists)
    monkeypatch.setattr(cluster, "clear", Mock(side_effect=LocalError("busy")))
    assert quickstart.main() == 1
    out, err = capsys.readouterr()
    assert (cluster.clear.called, "has volumes" in err) == (not has_volume, has_volume)
    assert (f"Removing the earlier cluster in {tmp_path}" in out) == (exists and not has_volume)
