"""Run a stopped single-node cluster's manager in this process, to fill its log quickly.

It uses the real state machine, log and snapshots, and syncs every batch. Only the API is skipped,
which saves a round trip per entry.
"""

from __future__ import annotations

import os
import random
import secrets
from collections.abc import AsyncGenerator, Iterable
from contextlib import asynccontextmanager
from itertools import islice
from pathlib import Path
from typing import NoReturn

import grpc.aio

from benchmarks.cluster import wait_until
from swarm import api
from swarm.manager.core import events as ev
from swarm.manager.core.consensus.consensus import Consensus
from swarm.manager.core.state_machine import ManagerCore
from swarm.manager.core.store import RandomIds
from swarm.manager.manager import Manager, RemovedFromCluster
from swarm.manager.storage.raft_disk import RaftDisk
from swarm.node.state import StateFolder


@asynccontextmanager
async def stopped_manager(state_dir: Path) -> AsyncGenerator[Manager]:
    """Yield the manager of a stopped daemon's state folder, once it has become leader."""
    folder = StateFolder(state_dir)
    opened = RaftDisk.open(folder.raft)
    core = ManagerCore(
        raft_id=folder.load().raft_id,
        storage=opened.storage,
        store=opened.store,
        rng=random.SystemRandom(),
        ids=RandomIds(secrets.randbits),
        nonce=os.urandom(8),
    )
    manager = Manager(core, opened.disk, "", _no_peers, _on_removed, _on_failure)
    await manager.start()
    try:
        await _wait_for_leader(core)
        yield manager
    finally:
        await manager.stop()


async def write_entries(
    manager: Manager, payloads: Iterable[api.LogPayload], together: int
) -> None:
    """Write each payload as one log entry, with one fsync per `together` entries."""
    consensus = manager.core.consensus
    waiting = iter(payloads)
    while batch := list(islice(waiting, together)):
        index = 0
        for payload in batch:
            proposed = consensus.propose(payload.SerializeToString())
            assert proposed is not None, "the only manager leads"
            index = proposed
        manager.submit(ev.Resume())
        await _wait_applied(consensus, index)


async def _wait_for_leader(core: ManagerCore) -> None:
    async def leads() -> bool:
        return core.is_leader_ready

    await wait_until(leads, 30, 0.05)


async def _wait_applied(consensus: Consensus, index: int) -> None:
    async def applied() -> bool:
        return consensus.applied_index >= index

    await wait_until(applied, 60, 0)


def _no_peers(address: str) -> grpc.aio.Channel:
    raise RuntimeError(f"a manager at {address}: this is for clusters of one")


def _on_failure(reason: str) -> NoReturn:
    raise SystemExit(reason)


def _on_removed(why: RemovedFromCluster) -> NoReturn:
    raise SystemExit(why.reason)
