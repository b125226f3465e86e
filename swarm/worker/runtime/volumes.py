"""The volume interface of runtime drivers, and the labels that mark anonymous volumes."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path

from swarm import api
from swarm.model.stacks.stacks import ANONYMOUS_LABEL, SERVICE_LABEL, SLOT_LABEL


class Volumes:
    """A runtime driver's volumes. A driver that supports volumes overrides all methods.

    Methods raise only RuntimeRefused or RuntimeFailed.
    """

    async def list(self) -> list[api.Volume]:
        """Return the volumes that were created by this cluster's tasks."""
        return []

    async def on_disk(self, names: Collection[str] | None = None) -> list[api.NodeVolume]:  # noqa: ARG002
        """Return the volumes stored on this node's local disk, including manually created ones.

        Skip volumes of other clusters and anonymous volumes that we didn't create. If `names` is
        given, return only those volumes.
        """
        return []

    async def remove(self, name: str) -> int | None:  # noqa: ARG002 - overrides use it
        """Remove a volume of this cluster if it exists.

        Return the bytes freed, or None if the driver can't tell. Raise RuntimeRefused if a
        container uses the volume or is about to.
        """
        return 0

    async def find_outside_writers(self, names: Collection[str]) -> dict[str, str]:  # noqa: ARG002
        """Map volumes and folders to a running container outside the cluster that writes to them.

        A folder is given as an absolute path. Names without such a container are left out.
        """
        return {}

    async def find_spare_folder(self) -> Path | None:
        """Return a path beside the volumes for copies of them. It must survive `swarm leave`."""
        return None

    async def inspect(self, name: str) -> api.Volume:
        """Return a volume's driver, options and folder. If it is missing, so is that folder."""
        return api.Volume(name=name, driver="local")

    async def register(
        self, name: str, labels: Mapping[str, str], options: Mapping[str, str]
    ) -> None:
        """Make a volume this cluster's. The caller then puts its folder in place."""

    async def unregister(self, name: str) -> None:
        """Stop reporting a volume. The caller has renamed its folder, or has never filled it."""


def node_volume(name: str, labels: Mapping[str, str]) -> api.NodeVolume:
    """Build the description of a volume that the node reports to the managers."""
    if ANONYMOUS_LABEL not in labels:
        return api.NodeVolume(name=name)
    slot = labels.get(SLOT_LABEL, "")
    return api.NodeVolume(
        name=name,
        service_id=labels.get(SERVICE_LABEL, ""),
        slot=int(slot) if slot.isdecimal() else 0,
    )
