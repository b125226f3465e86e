"""The interface to the volumes that a runtime driver stores by name, outside generations."""

from __future__ import annotations

import errno
from collections.abc import Collection
from pathlib import Path

from swarm import api


class Volumes:
    """A runtime driver's volumes. Methods raise only RuntimeRefused, RuntimeFailed or OSError."""

    async def list(self) -> list[api.Volume]:
        """Return the volumes that were created by this cluster's tasks."""
        return []

    async def list_outside(self) -> Collection[str]:
        """Return the names of the volumes that this cluster didn't create, unless they're empty."""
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

    async def inspect(self, name: str) -> api.Volume:
        """Return a volume's driver, options and folder. If it is missing, so is that folder."""
        return api.Volume(name=name, driver="local")

    async def delete_folder(self, folder: Path) -> None:
        """Delete a folder whose files belong to tasks, so that swarmd has no right to."""
        raise OSError(errno.ENOTEMPTY, f"some files in {folder} can't be deleted")
