"""The port's part about volumes, and which volumes are anonymous."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from swarm import api

SERVICE_LABEL = "com.docker.swarm.service.id"
SLOT_LABEL = "swarm.slot"
# Docker's own label: `docker volume prune` removes these volumes, and named ones only with --all.
ANONYMOUS_LABEL = "com.docker.volume.anonymous"


@dataclass(frozen=True, slots=True)
class Volume:
    """A volume that has a name. `in_use`: a container has it, whether that runs or not."""

    name: str
    driver: str
    mountpoint: str
    created_at_ns: int = 0  # 0: nobody knows
    labels: Mapping[str, str] = field(default_factory=dict[str, str])
    options: Mapping[str, str] = field(default_factory=dict[str, str])
    in_use: bool = False


class Volumes(Protocol):
    """The volumes on this node. Methods raise RuntimeRefused or RuntimeFailed, nothing else."""

    async def list(self) -> list[Volume]:
        """Return the volumes that tasks of this cluster made, and no others."""
        ...

    async def on_disk(self, names: Collection[str] | None = None) -> list[api.NodeVolume]:
        """Return the volumes whose data is on this node's own disk, also those made by hand.

        Volumes of other clusters and other people's anonymous ones are left out. With `names`,
        return only the volumes that have one of these names.
        """
        ...

    async def remove(self, name: str) -> int | None:
        """Remove a volume of this cluster. One that is not there is no error.

        Return the bytes that it took, or None if the driver cannot tell. Raise RuntimeRefused
        while a container has the volume, or is about to.
        """
        ...


class NoVolumes:
    """Of a driver whose tasks have none."""

    async def list(self) -> list[Volume]:
        return []

    async def on_disk(
        self,
        names: Collection[str] | None = None,  # noqa: ARG002 - the port's signature
    ) -> list[api.NodeVolume]:
        return []

    async def remove(self, name: str) -> int | None:  # noqa: ARG002 - the port's signature
        return 0


def node_volume(name: str, labels: Mapping[str, str]) -> api.NodeVolume:
    """Return what managers are told of a volume with these labels."""
    if ANONYMOUS_LABEL not in labels:
        return api.NodeVolume(name=name)
    slot = labels.get(SLOT_LABEL, "")
    return api.NodeVolume(
        name=name,
        service_id=labels.get(SERVICE_LABEL, ""),
        slot=int(slot) if slot.isdecimal() else 0,
    )
