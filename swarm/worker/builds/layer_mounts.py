"""Shows chosen layers of the node to a private engine, which can read them but not change them."""

from __future__ import annotations

import asyncio
import os
from asyncio.subprocess import PIPE
from collections.abc import Mapping
from pathlib import Path

from swarm.host.programs import kill_on_exit
from swarm.worker.runtime import jail


class LayerMounts:
    """Mounts layers in the mount namespace `namespace`. The mounts end with that namespace."""

    def __init__(self, namespace: Path) -> None:
        self._namespace = os.open(namespace, os.O_RDONLY)
        # A layer that the node has unpacked again has a new inode, as our mount holds the old.
        self._inode_by_target: dict[str, int] = {}
        self._mounting = asyncio.Lock()

    async def mount_layers(self, layer_by_target: Mapping[str, Path]) -> None:
        """Cover each target in the sandbox with its layer, unless that is done. Raise OSError."""
        async with self._mounting:
            inodes = {target: layer.stat().st_ino for target, layer in layer_by_target.items()}
            if new := dict(inodes.items() - self._inode_by_target.items()):
                # The helper may fail after it has ended an old mount, which frees that inode.
                for target in new:
                    self._inode_by_target.pop(target, None)
                await self._run_helper({target: layer_by_target[target] for target in new})
                self._inode_by_target |= new

    async def _run_helper(self, layer_by_target: Mapping[str, Path]) -> None:
        paths = (path for target, layer in layer_by_target.items() for path in (str(layer), target))
        command = jail.command_for(f"{__package__}.mount_helper", str(self._namespace), *paths)
        process = await asyncio.create_subprocess_exec(
            *command, stderr=PIPE, pass_fds=[self._namespace]
        )
        async with kill_on_exit(process):
            _, error = await process.communicate()
        if process.returncode:
            raise OSError(error.decode(errors="replace") or f"exit code {process.returncode}")

    def close(self) -> None:
        os.close(self._namespace)
        self._namespace = -1
