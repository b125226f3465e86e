"""Give services empty anonymous volumes, as `compose up -V` does.

As in Docker, the old data stays in a volume that nothing mounts.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.data.volumes import list_mounted, place_of, retry_while_in_use
from swarm.client.operations.waiting.convergence import wait_for_removal


def list_anonymous_volumes(client: Client, service_names: Collection[str]) -> list[api.Volume]:
    """Return the anonymous volumes of these services, also if `down` has removed the service."""
    volumes = client.volumes.list().volumes if service_names else ()
    return [one for one in volumes if one.service_name in service_names]


def renew_volumes(
    client: Client, volumes: Sequence[api.Volume], on_kept: Callable[[str], object]
) -> None:
    """Let anonymous volumes start empty. `on_kept` gets lines that say where the old data is.

    Their services are removed first, because they hold them.
    """
    if lost := next((one for one in volumes if one.is_lost), None):
        raise SwarmError(
            f"Volume {lost.name} can't be renewed while node {lost.hostname} is down. Start the "
            "node, or leave out --renew-anon-volumes."
        )
    mounted = list_mounted(client)
    if shared := next((one for one in volumes if one.name in mounted), None):
        raise SwarmError(
            f"Volume {shared.name} can't be renewed while a service mounts it by name. Remove that "
            "mount, or leave out --renew-anon-volumes."
        )
    for volume in volumes:
        client.volumes.renew(place_of(volume), dry_run=True)
    owners = client.services.get_existing(sorted({one.service_name for one in volumes}))
    for view in owners:
        client.services.remove(view.service.id)
    wait_for_removal(client, [view.service.id for view in owners])
    for volume in volumes:
        if name := retry_while_in_use(partial(client.volumes.renew, place_of(volume))):
            on_kept(
                f"Keeping the old data of {volume.name} in the volume {name}. To delete it, run "
                f"`swarmctl volume rm {name}`."
            )
