"""Stores with a small real btrfs pool. They need root, btrfs and a loop device."""

from __future__ import annotations

import asyncio
import mmap
import subprocess
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

from swarm.host.background import cancel_and_wait
from swarm.worker.runtime.driver import Identity
from swarm.worker.runtime.volumes import Volumes
from swarm.worker.volumes.store import Store

POOL_FREE_BYTES = 256 << 20


@asynccontextmanager
async def open_pooled_store(folder: Path, node_id: str = "node") -> AsyncGenerator[Store]:
    """Yield a store whose pool is mounted and grows. Afterwards, unmount and delete the pool."""
    store = Store(folder, Identity("cluster", node_id), Volumes())
    store.pool.free_bytes_max = POOL_FREE_BYTES
    watching = asyncio.create_task(store.pool.watch(lambda _: None))
    try:
        await store.pool.open()
        yield store
    finally:
        await cancel_and_wait(watching)
        await store.close()
        delete_pool(store)


def create_default_pool(store: Store) -> None:
    """Give a store the pool of release 0.5, which has the tree blocks that mkfs chooses."""
    store.root.mkdir(parents=True, exist_ok=True)
    (path := store.pool.file.path).touch()
    subprocess.run(["fallocate", "--length=256M", path], check=True)
    subprocess.run(["mkfs.btrfs", "--quiet", "--nodiscard", path], check=True)
    store.pool.file.mount()
    # An empty pool would be replaced.
    (store.pool.root / "note").touch()


def damage_block(image: Path, text: bytes) -> None:
    """Change a byte in a pool's file behind btrfs's back, in the middle of a repeated text."""
    with image.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        start = mapped.find(text * 1000)
        assert start >= 0
        mapped[start + len(text) * 900] ^= 0xFF
        mapped.flush()


def delete_pool(store: Store) -> None:
    """Free the pool's disk space now, because pytest keeps the folders of its latest runs."""
    store.pool.file.release()
    store.pool.file.path.unlink(missing_ok=True)
