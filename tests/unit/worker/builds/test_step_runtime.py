"""Tests for the mounts that a RUN step may have."""

import pytest

from swarm.worker.builds import step_runtime


@pytest.mark.parametrize("source", ["link", "link/step"])
def test_mount_cannot_follow_a_link_within_the_storage(source, tmp_path, monkeypatch):
    monkeypatch.setattr(step_runtime, "_MOUNTABLE", str(tmp_path))
    monkeypatch.setattr(step_runtime, "_PINNED", tmp_path / "missing")
    (tmp_path / "executor/step").mkdir(parents=True)
    (tmp_path / "link").symlink_to("executor")
    wanted = {
        "process": {"user": {"uid": 0, "gid": 0}, "args": [], "env": [], "cwd": "/"},
        "mounts": [{"type": "bind", "source": str(tmp_path / source), "destination": "/cache"}],
    }
    with pytest.raises(PermissionError, match="outside the build"):
        step_runtime.confine_step(wanted, {"mounts": []}, tmp_path)
