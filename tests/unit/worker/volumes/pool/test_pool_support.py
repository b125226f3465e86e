"""A node says what it lacks for a pool."""

import os
from pathlib import Path
from unittest.mock import Mock

from swarm.node.check import check_pool
from swarm.worker.volumes import seccomp
from swarm.worker.volumes.pool import pool


def test_missing_libseccomp_is_named(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(pool, "_ALL_USERS", Path("/proc/self/uid_map").read_text().split())
    monkeypatch.setattr(pool, "_has_btrfs", lambda: True)
    monkeypatch.setattr(pool, "locate_program", lambda name: name)
    monkeypatch.setattr(seccomp.ctypes, "CDLL", Mock(side_effect=OSError))
    support = pool.Pool(tmp_path).describe_support()
    assert (support.is_supported, support.lacks) == (False, "libseccomp is not installed")
    assert support.lacks in str(check_pool(Mock(state_dir=tmp_path, pool_free_bytes=1)))
