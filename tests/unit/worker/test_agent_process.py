"""Tests for the state that an agent saves for its next run."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from swarm.worker.main import remember_runtime


def test_chosen_runtime_survives_start_on_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    chosen = tmp_path / "runtime" / "chosen"
    remember_runtime(chosen, "oci")
    assert chosen.read_text() == "oci"

    def full(_: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    remember_runtime(chosen, "oci")
    with pytest.raises(OSError, match="No space left"):
        remember_runtime(chosen, "docker")
    assert chosen.read_text() == "oci"
