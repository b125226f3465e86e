"""Create, list and remove volumes. A name can have one volume on each node."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from typing import NamedTuple, TypeVar

from swarm import api
from swarm.client import Client, InUseError, NotFoundError, SwarmError
from swarm.client.operations.filters import NO_FILTERS, Filters, Prunable, matcher
from swarm.client.operations.names import natural_key
from swarm.client.operations.waiting.convergence import wait_for_removal
from swarm.model.calls.rejections import ErrorKind
from swarm.model.services.containers import is_container
from swarm.model.stacks.stacks import ANONYMOUS_LABEL, SERVICE_LABEL
from swarm.model.volumes import describe_unknown_generation, is_named_by

# The maximum number of unreachable nodes to list in a warning.
_NAMED_MAX = 10
# A node deletes a container shortly after it is removed from the cluster. No event reports this, so
# we poll.
_RELEASE_TIMEOUT_S, _RELEASE_POLL_S = 10.0, 0.2

_Result = TypeVar("_Result")


class Pruned(NamedTuple):
    """Each removed volume with the bytes that it freed, and a line for each failure."""

    volumes: list[tuple[api.Volume, int]]
    errors: list[str]
    warnings: list[str]


def create_volume(client: Client, wanted: api.Volume) -> api.Volume:
    """Create a volume, generating a name if it has none.

    As in Docker, if the volume already exists, return it.
    """
    if not wanted.name:
        wanted.name = os.urandom(32).hex()
        wanted.labels[ANONYMOUS_LABEL] = ""
        return client.volumes.create(wanted)
    existing = [found for found in client.volumes.list().volumes if found.name == wanted.name]
    if existing and wanted.driver not in ("", existing[0].driver):
        raise SwarmError(
            f"volume {wanted.name} already exists with the driver {existing[0].driver}"
        )
    return existing[0] if existing else client.volumes.create(wanted)


def list_volumes(
    client: Client, filters: Filters = NO_FILTERS
) -> tuple[list[api.Volume], list[str]]:
    """Return the volumes sorted by name and node, and a warning if a node can't be reached."""
    passes = matcher(client, "volume", filters)
    answer = client.volumes.list()
    volumes = sorted(
        filter(passes, answer.volumes),
        key=lambda found: (natural_key(found.name), natural_key(found.hostname)),
    )
    return volumes, _warn_of_missing(answer)


def select_volumes(volumes: Sequence[api.Volume], reference: str) -> list[api.Volume]:
    """Return the volumes that a name, SERVICE:/PATH or an anonymous volume's prefix means."""
    found = [one for one in volumes if is_named_by(one.name, reference)]
    exact = [one for one in found if one.name == reference]
    return found if len({one.name for one in found}) == 1 else exact


def find_generation(
    known: Sequence[api.GenerationView], reference: str, node: str = ""
) -> api.GenerationView:
    """Return the only generation whose id begins with `reference`, or raise SwarmError."""
    on_node = (one for one in known if node in ("", one.hostname, one.node_id))
    found = [one for one in on_node if reference and one.id.startswith(reference)]
    if not found:
        raise NotFoundError.with_prefix(describe_unknown_generation(reference))
    if len(found) > 1:
        raise SwarmError(f"Several generations begin with {reference}. Add digits, or --node.")
    return found[0]


def remove_generation(client: Client, found: api.GenerationView, *, dry_run: bool = False) -> None:
    """Delete a generation that isn't the current one. Raise SwarmError unless its node confirms."""
    place = api.VolumePlace(node_id=found.node_id, generation_id=found.id)
    removals = client.volumes.remove(api.RemoveVolumesRequest(volumes=[place], dry_run=dry_run))
    if not (removals or dry_run):
        raise SwarmError(
            f"Node {found.hostname} hasn't confirmed yet that the generation is removed. Check "
            "with `swarmctl volume generation ls`."
        )
    if removals and removals[0].refusal:
        raise SwarmError.with_prefix(removals[0].refusal)


def _warn_of_missing(answer: api.ListVolumesResponse) -> list[str]:
    names = sorted(answer.missing_nodes, key=natural_key)
    more = [f"{len(names) - _NAMED_MAX} more"] if len(names) > _NAMED_MAX else []
    nodes = ", ".join([*names[:_NAMED_MAX], *more])
    warning = f"This list may be incomplete, because these nodes can't be reached: {nodes}"
    return [warning] if names else []


def remove_volumes(
    client: Client, volumes: Sequence[api.Volume], *, keep_definition: bool = False
) -> None:
    """Remove volumes. Raise InUseError if one is in use, and SwarmError for other failures.

    If any of them is known to be in use, fail before removing anything.
    """
    removals, errors = _try_remove(client, volumes, dangling=False)
    if errors:
        kinds = {one.error_kind for one in removals}
        kind = InUseError if ErrorKind.IN_USE in kinds else SwarmError
        joined = kind("\n".join(error.message for error in errors))
        joined.reason = "\n".join(error.reason for error in errors)
        raise joined
    if not keep_definition:
        _remove_definitions(client, volumes)


def remove_once_free(client: Client, volumes: Sequence[api.Volume]) -> None:
    """Remove volumes, retrying while their containers are still being removed."""
    attempts = count()

    def remove_rest() -> None:
        left = volumes
        if next(attempts):
            # The managers would refuse a volume that the last attempt has removed.
            existing = {(one.node_id, one.name) for one in client.volumes.list().volumes}
            left = [one for one in volumes if (one.node_id, one.name) in existing]
        remove_volumes(client, left, keep_definition=True)

    retry_while_in_use(remove_rest)
    _remove_definitions(client, volumes)


def retry_while_in_use(attempt: Callable[[], _Result]) -> _Result:
    """Repeat a change of volumes while their containers are still being removed."""
    deadline = time.monotonic() + _RELEASE_TIMEOUT_S
    while True:
        try:
            return attempt()
        except InUseError:
            if time.monotonic() > deadline:
                raise
        time.sleep(_RELEASE_POLL_S)


def is_anonymous_volume_of(volume: api.Volume, service: api.Service, spec: api.ServiceSpec) -> bool:
    """Return True if the volume is the service's, or was until the service was removed."""
    # Docker's API gives a container's anonymous volumes random names in its spec.
    mounts = (one for one in spec.task.container.mounts if ANONYMOUS_LABEL in one.volume_labels)
    return (
        volume.labels.get(SERVICE_LABEL) == service.id
        or (volume.service_name == service.name and not is_container(spec))
        or any(mount.source == volume.name for mount in mounts)
    )


def remove_anonymous_volumes(client: Client, service: api.Service, spec: api.ServiceSpec) -> None:
    """Delete a removed service's anonymous volumes. As in Docker, skip those that others mount."""
    own = [one for one in list_volumes(client)[0] if is_anonymous_volume_of(one, service, spec)]
    if own:
        wait_for_removal(client, [service.id])
        mounted = list_mounted(client)
        remove_once_free(client, [one for one in own if one.name not in mounted])


def list_mounted(client: Client) -> set[str]:
    containers = (view.spec.task.container for view in client.services.list())
    return {mount.source for container in containers for mount in container.mounts}


def check_removable(client: Client, volumes: Sequence[api.Volume]) -> None:
    """Raise the error that `remove_volumes` would raise, as far as the managers know it."""
    request = api.RemoveVolumesRequest(volumes=map(place_of, volumes), dry_run=True)
    if refused := client.volumes.remove(request):
        raise SwarmError("\n".join(one.refusal for one in refused))


def prune_volumes(
    client: Client,
    filters: Filters = NO_FILTERS,
    *,
    every: bool = False,
    confirm: Callable[[Sequence[api.Volume]], bool] = lambda _: True,
) -> Pruned:
    """Remove unused anonymous volumes. If `every` is True, also remove unused named volumes.

    `confirm` gets the volumes first. If it returns False, nothing is removed.
    """
    should_prune = matcher(client, "volume prune", filters)
    known, warnings = list_volumes(client)
    dangling = [
        found
        for found in known
        if found.dangling
        and (every or ANONYMOUS_LABEL in found.labels)
        and should_prune(Prunable(found.created_at_ns, found.labels))
    ]
    removals, errors = _try_remove(client, dangling if confirm(dangling) else [], dangling=True)
    removals = [one for one in removals if not one.refusal]
    freed = {(one.name, one.node_id): one.reclaimed_bytes for one in removals}
    gone = [(one, freed[key]) for one in known if (key := (one.name, one.node_id)) in freed]
    remaining = {one.name for one in known if (one.name, one.node_id) not in freed}
    _remove_definitions(client, [one for one, _ in gone if one.name not in remaining])
    return Pruned(gone, [error.message for error in errors], warnings)


def place_of(volume: api.Volume) -> api.VolumePlace:
    return api.VolumePlace(
        name=volume.name, node_id=volume.node_id, generation_id=volume.generation_id
    )


def _remove_definitions(client: Client, volumes: Sequence[api.Volume]) -> None:
    for definition_id in {found.id for found in volumes if found.id}:
        with suppress(NotFoundError):
            client.volumes.remove_definition(definition_id)


def _try_remove(
    client: Client, volumes: Sequence[api.Volume], *, dangling: bool
) -> tuple[list[api.VolumeRemoval], list[SwarmError]]:
    """Remove volumes. Return the nodes' answers, and an error for each failure."""
    if not volumes:
        return [], []
    request = api.RemoveVolumesRequest(volumes=map(place_of, volumes), dangling=dangling)
    removals = client.volumes.remove(request)
    errors = [SwarmError.with_prefix(one.refusal) for one in removals if one.refusal]
    answered = {(removal.node_id, removal.name) for removal in removals}
    errors += [
        SwarmError(
            f"Node {found.hostname} hasn't confirmed yet that volume {found.name} is removed. "
            "Check with `swarmctl volume ls`."
        )
        for found in volumes
        if (found.node_id, found.name) not in answered
    ]
    return list(removals), errors
