"""Finds the folder in which Docker keeps what a container writes outside its volumes."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import grpc

from swarm.api.v1.containerd_pb2 import ContainerdMountsRequest, ContainerdMountsResponse
from swarm.worker.drivers.docker.client import EngineClient

_SNAPSHOTTER = "overlayfs"
_MOUNTS = "/containerd.services.snapshots.v1.Snapshots/Mounts"
# Without its own pool, a new channel would inherit the backoff of one that has failed.
_OPTIONS = (("grpc.use_local_subchannel_pool", 1),)
_TIMEOUT_S = 30.0


class _Containerd(NamedTuple):
    socket: str
    namespace: str


class WritableFolders:
    """Docker's classic store names the folder. With the store of containerd, only that knows it."""

    def __init__(self, docker: Callable[[], EngineClient]) -> None:
        self._docker = docker
        self._containerd: _Containerd | None = None

    async def find(self, shown: Mapping[str, Any]) -> str | None:
        """Return the folder of an inspected container, or None if it has none within our reach.

        Raise OSError if containerd fails, because None would hide the files that the folder has.
        """
        if shown.get("Driver") == _SNAPSHOTTER:
            self._containerd = self._containerd or await self._find_containerd()
            return (
                await _ask_for_folder(self._containerd, shown["Id"]) if self._containerd else None
            )
        storage: dict[str, Any] = shown.get("GraphDriver") or {}
        folders: dict[str, str] = storage.get("Data") or {}
        return folders.get("UpperDir")

    async def _find_containerd(self) -> _Containerd | None:
        found: dict[str, Any] = (await self._docker().read_newest_info()).get("Containerd") or {}
        if not os.access(found.get("Address", ""), os.W_OK):
            return None
        return _Containerd(found["Address"], found["Namespaces"]["Containers"])


async def _ask_for_folder(containerd: _Containerd, container_id: str) -> str | None:
    async with grpc.aio.insecure_channel(f"unix:{containerd.socket}", _OPTIONS) as channel:
        call: Any = channel.unary_unary(
            _MOUNTS, ContainerdMountsRequest.SerializeToString, ContainerdMountsResponse.FromString
        )
        try:
            answer: ContainerdMountsResponse = await call(
                ContainerdMountsRequest(snapshotter=_SNAPSHOTTER, key=container_id),
                metadata=(("containerd-namespace", containerd.namespace),),
                timeout=_TIMEOUT_S,
                wait_for_ready=True,  # containerd restarts with Docker, and for its own upgrades.
            )
        except grpc.aio.AioRpcError as error:
            if error.code() == grpc.StatusCode.NOT_FOUND:
                return None
            raise OSError(f"containerd at {containerd.socket}: {error.details()}") from None
    options = (option.partition("=") for mount in answer.mounts for option in mount.options)
    return next((value for name, _, value in options if name == "upperdir"), None)
