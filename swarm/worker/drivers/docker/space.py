"""Measures the space that this node uses in Docker, and prunes its part of Docker's build cache."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncGenerator, Collection, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from aiodocker import Docker, DockerError

from swarm.worker.drivers.docker.contents import request_engine
from swarm.worker.drivers.docker.errors import raise_for_status
from swarm.worker.drivers.docker.logs import unix_ns
from swarm.worker.runtime.driver import TaskSpace

Json = dict[str, Any]

_BUSY_RETRY_S = 0.5
# The ids of the cache records to prune are part of a URL, whose length is limited.
_IDS_PER_PRUNE = 100


async def read_usage(docker: Docker, kind: str = "") -> Json:
    """Return the answer of `docker system df`. With `kind`, newer engines measure only that."""
    query = {"type": kind} if kind else {}
    while True:
        try:
            return await _request_json(docker, "GET", "system/df", query)
        except DockerError as error:
            # Before version 23, Docker measures for only one client at a time.
            if "already running" not in str(error.message):
                raise
        await asyncio.sleep(_BUSY_RETRY_S)


def image_parts(usage: Json, image_ids: Collection[str]) -> dict[str, dict[str, int]]:
    """Split each image into its own layers and its shared ones.

    Docker doesn't say who shares a layer, so equal shared sizes count as the same layers.
    """
    return {
        image["Id"]: {f"own {image['Id']}": image["Size"] - shared, f"shared {shared}": shared}
        for image in usage.get("Images") or ()
        if image["Id"] in image_ids
        for shared in [max(0, image["SharedSize"])]
    }


async def measure_files(docker: Docker, container_id: str) -> TaskSpace:
    shown = await _request_json(docker, "GET", f"containers/{container_id}/json", {"size": "1"})
    named = {mount.get("Source") for mount in shown["HostConfig"].get("Mounts") or ()}
    mounted = {mount["Name"] for mount in shown["Mounts"] if mount["Type"] == "volume"}
    log_bytes = await asyncio.to_thread(_measure_log, shown.get("LogPath") or "")
    return TaskSpace(max(0, shown.get("SizeRw") or 0) + log_bytes, bool(mounted - named))


def _measure_log(path: str) -> int:
    """Return the size of a log and its rotated files, or 0 if swarmd can't see them."""
    with suppress(OSError):
        if path:
            return sum(one.stat().st_size for one in Path(path).parent.glob(f"{Path(path).name}*"))
    return 0


class BuildCache:
    """The records of Docker's build cache that were made during this node's builds.

    Records have no labels, so a file lists when each build began and ended.
    """

    def __init__(self, docker: Docker, path: Path) -> None:
        self._docker = docker
        self._path = path

    @asynccontextmanager
    async def record_build(self) -> AsyncGenerator[None]:
        began_ns = time.time_ns()
        try:
            yield
        finally:
            with suppress(OSError):
                await asyncio.to_thread(self._append, f"{began_ns} {time.time_ns()}\n")

    async def own_bytes(self, usage: Json) -> dict[str, int]:
        """Return the bytes that removing each record would free, keyed by record id."""
        builds = await asyncio.to_thread(self._read_builds)

        # A shared record is also a layer of an image.
        return {
            record["ID"]: 0 if record["Shared"] else record["Size"]
            for record in usage.get("BuildCache") or ()
            if any(began <= unix_ns(record["CreatedAt"]) <= ended for began, ended in builds)
        }

    async def prune(self) -> int:
        """Remove this node's records, and return the bytes freed. No build may be running."""
        if not self._path.exists():
            return 0
        usage = await read_usage(self._docker, "build-cache")
        bytes_by_id = await self.own_bytes(usage)
        left = dict(bytes_by_id)
        # A record can go only after its children, which may be in a later batch.
        while deleted := await self._delete_records(list(left)):
            left = {key: size for key, size in left.items() if key not in deleted}
        # Docker releases the records of a build a moment after its end. They go next time.
        if not any(
            record["InUse"] and record["ID"] in left for record in usage.get("BuildCache") or ()
        ):
            self._path.unlink()
        return sum(bytes_by_id.values()) - sum(left.values())

    async def _delete_records(self, ids: list[str]) -> set[str]:
        deleted: set[str] = set()
        for start in range(0, len(ids), _IDS_PER_PRUNE):
            pattern = "|".join(ids[start : start + _IDS_PER_PRUNE])
            query = {"all": "1", "filters": json.dumps({"id": {pattern: True}})}
            answer = await _request_json(self._docker, "POST", "build/prune", query)
            deleted.update(answer.get("CachesDeleted") or ())
        return deleted.intersection(ids)

    def _read_builds(self) -> list[tuple[int, int]]:
        text = self._path.read_text() if self._path.exists() else ""
        lines = [line.split() for line in text.splitlines()]
        return [(int(line[0]), int(line[1])) for line in lines if len(line) == 2]

    def _append(self, line: str) -> None:
        self._path.parent.mkdir(parents=True, exist_ok=True)
        with self._path.open("a") as file:
            file.write(line)


async def _request_json(docker: Docker, method: str, path: str, query: Mapping[str, str]) -> Json:
    async with request_engine(docker, method, path, query) as response:
        await raise_for_status(response)
        return await response.json()
