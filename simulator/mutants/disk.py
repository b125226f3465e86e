"""Planted bugs in writing the log and snapshots, and in recovering from them."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

import sys
from typing import Any

from simulator.faults import new_cluster
from simulator.patching import Real, mutant, stub
from simulator.world.disk import Disk
from simulator.world.manager_host import ManagerHost
from swarm import api
from swarm.manager.core.consensus.raft import MemoryStorage
from swarm.manager.storage import wal_records
from swarm.manager.storage.wal import Wal


@mutant(ManagerHost.receive_snapshot)
def dropped_snapshot_chunk(
    real: Real, self: ManagerHost, message: Any, chunks: list[bytes], checksum: Any, done: Any
) -> None:
    """Plant a bug that silently drops one chunk of a snapshot in transit."""
    if len(chunks) > 1:
        chunks, checksum = [chunks[0], *chunks[2:]], None
    real(self, message, chunks, checksum, done)


@mutant(Wal._write_and_sync)
def fsync_retried(real: Real, self: Wal, segment: Any, record: bytes) -> None:
    """Plant a bug that retries a failed fsync and trusts the second result.

    PostgreSQL had this bug, known as "fsyncgate".
    """
    try:
        real(self, segment, record)
    except OSError:
        self._disk.fdatasync(segment.fd)


# This planted bug mistakes corruption in the middle of the log for an incomplete last write.
stub("damage-cut-off", wal_records._is_torn, returns=True)

# This planted bug lets a manager that lost its log keep its Raft ID (moby/swarmkit#1815).
stub("lost-disk-comes-back", Disk.has_log, returns=True)
stub("lost-disk-comes-back", ManagerHost.was_told_nothing, returns=False)


@mutant(new_cluster.entries_of)
def recover_known_commits(real: Real, storage: MemoryStorage) -> list[api.Entry]:
    """Plant a bug in which `--force-new-cluster` drops entries not yet known to be committed."""
    commit = storage.initial_state()[0].commit
    return storage.entries(storage.first_index(), commit + 1, sys.maxsize)
