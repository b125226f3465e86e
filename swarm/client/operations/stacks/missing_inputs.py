"""Refuse a deployment that would put something empty in the place of something missing.

That is an external volume that nobody has created, or a variable that a deployed service or
the stack's old data needs.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.images.images import find_image
from swarm.client.operations.stacks.build_digests import mark_argument
from swarm.client.operations.stacks.stacks import deploy_request
from swarm.compose.errors import ComposeError, Gap
from swarm.compose.stack import Stack
from swarm.model.images.reference import image_key
from swarm.model.networks.networks import PREDEFINED
from swarm.model.stacks.external_networks import describe_missing_network
from swarm.model.stacks.external_volumes import describe_missing_external
from swarm.model.stacks.stacks import ONE_OFF_OF_LABEL, name_version, short_name
from swarm.model.volume_names import VolumeNames
from swarm.model.volumes import is_local_volume


def check_inputs(client: Client, stack: Stack, deployed: Sequence[api.ServiceSpec]) -> None:
    """Raise SwarmError with a line for each missing volume, network and variable.

    The stack's relative paths must be resolved already.
    """
    mounted = {one.source for spec in stack.services for one in spec.task.container.mounts}
    # A preview gets volumes of its own in place of the external ones.
    external = set[str]() if stack.data_from else mounted & stack.external_volumes.keys()
    missing = find_missing_volumes(client, external, deployed)
    errors = [
        *(
            ComposeError(stack.external_volumes[name], describe_missing_external(name))
            for name in missing
        ),
        *_refuse_missing_networks(client, stack),
        *_refuse_gaps(client, stack, deployed),
    ]
    if errors:
        raise SwarmError("\n".join(dict.fromkeys(map(str, errors))))


def find_missing_volumes(
    client: Client, names: Collection[str], deployed: Iterable[api.ServiceSpec]
) -> list[str]:
    """Return those of these volumes that no node has, and that nothing has created or declared."""
    mounts = (one for spec in deployed for one in spec.task.container.mounts)
    # A placeholder gives each task another volume.
    missing = {name for name in names if "{{" not in name} - {one.source for one in mounts}
    if missing:
        missing -= {one.name for one in client.volumes.list().volumes}
    if missing:
        # Another stack's volume exists only once its first task has a node.
        mounts = (one for view in client.services.list() for one in view.spec.task.container.mounts)
        missing -= {one.source for one in mounts if is_local_volume(one) and one.volume_labels}
    return sorted(missing)


def _refuse_missing_networks(client: Client, stack: Stack) -> Iterator[ComposeError]:
    """Yield the errors that the managers would give only after the stack's builds."""
    # A preview gets networks of its own in place of the external ones.
    if not stack.builds or stack.data_from:
        return
    joined = {n.network_id or n.network_name for spec in stack.services for n in spec.task.networks}
    external = joined - {*PREDEFINED, *(one.annotations.name for one in stack.networks)}
    existing = client.networks.list() if external else ()
    for name in sorted(external - {one.spec.annotations.name for one in existing}):
        place = stack.places.get(f"network {name}")
        if place and not any(one.id.startswith(name) for one in existing):
            yield ComposeError(place, describe_missing_network(name))


def _refuse_gaps(
    client: Client, stack: Stack, deployed: Sequence[api.ServiceSpec]
) -> Iterator[ComposeError]:
    if not (any(stack.gaps.values()) or stack.secret_gaps or stack.config_gaps):
        return
    old_by_name = _read_last_specs(client, stack, deployed)
    named = [(old_by_name.get(_name_service(spec)), spec) for spec in stack.services]
    if pairs := [(old, new) for old, new in named if old is not None]:
        yield from _refuse_losses(client, stack, pairs)
    if unknown := [new for old, new in named if old is None]:
        yield from _refuse_on_old_data(client, stack, unknown, old_by_name.values())


def _refuse_losses(
    client: Client, stack: Stack, pairs: Sequence[tuple[api.ServiceSpec, api.ServiceSpec]]
) -> Iterator[ComposeError]:
    """Yield an error for each gap that takes something from the first spec of a pair."""
    # This loads the YAML library, which most commands don't need.
    from swarm.compose.lost_values import list_lost, refuse_gap

    for old, new in pairs:
        gaps = stack.gaps.get(new.annotations.name, {})
        arguments = [path for path in gaps if path[:2] == ("build", "args")]
        lost = list_lost(stack.name, old, new, gaps)
        lost |= {path: gaps[path] for path in _list_built_with(client, old, arguments)}
        for path, causes in lost.items():
            setting = " ".join(path) if path[0] == "volumes" else ".".join(filter(None, path))
            subject = f"{setting} of service {short_name(stack.name, old.annotations.name)}"
            yield from (refuse_gap(gap, subject) for gap in causes)
    olds = [old for old, _ in pairs]
    partial = replace(
        stack,
        secrets=[one for one in stack.secrets if one.annotations.name in stack.secret_gaps],
        configs=[one for one in stack.configs if one.annotations.name in stack.config_gaps],
    )
    for noun, name in list_replaced_files(client, partial, olds):
        gaps_by_name = stack.secret_gaps if noun == "secret" else stack.config_gaps
        yield from (refuse_gap(gap, f"the {noun} {name}") for gap in gaps_by_name[name])


def _refuse_on_old_data(
    client: Client,
    stack: Stack,
    specs: Sequence[api.ServiceSpec],
    known: Collection[api.ServiceSpec],
) -> Iterator[ComposeError]:
    """Yield an error for each variable that may have had a value when the stack's data was written.

    No release has the services in `specs`. `known` are the last specs of the other services.
    """
    # This loads the YAML library, which most commands don't need.
    from swarm.compose.lost_values import list_doubtful, refuse_gap_on_old_data

    answer = client.stacks.deploy(api.DeployStackRequest(name=stack.name, plan=True))
    last_by_name = {one.service_name: one for one in answer.last_environments}
    if not _has_unexplained_data(client, stack.name, specs, known):
        specs = [spec for spec in specs if _name_service(spec) in last_by_name]
    gaps: list[Gap] = []
    for spec in specs:
        last, container = last_by_name.get(_name_service(spec)), spec.task.container
        gaps += list_doubtful(last, spec, stack.gaps.get(spec.annotations.name, {}))
        gaps += (
            gap for one in container.secrets for gap in stack.secret_gaps.get(one.secret_name, ())
        )
        gaps += (
            gap for one in container.configs for gap in stack.config_gaps.get(one.config_name, ())
        )
    yield from {error.reason: error for error in map(refuse_gap_on_old_data, gaps)}.values()


def _has_unexplained_data(
    client: Client, stack: str, specs: Sequence[api.ServiceSpec], known: Collection[api.ServiceSpec]
) -> bool:
    """Return True if these services would meet a stack's volume that no known service mounts."""
    names, mounted, explained = {*map(_name_service, specs)}, VolumeNames(specs), VolumeNames(known)
    return any(
        not known or one.name in mounted or one.service_name in names
        for one in client.volumes.list().volumes
        if one.owner.is_stack and one.owner.name == stack and one.name not in explained
    )


def _name_service(spec: api.ServiceSpec) -> str:
    """Return a service's name. A one-off container is compared with its service."""
    return spec.annotations.labels.get(ONE_OFF_OF_LABEL, spec.annotations.name)


def _read_last_specs(
    client: Client, stack: Stack, deployed: Sequence[api.ServiceSpec]
) -> dict[str, api.ServiceSpec]:
    """Map names to the deployed specs. Add those of the history if a service isn't deployed."""
    old_by_name = {spec.annotations.name: spec for spec in deployed}
    if not old_by_name.keys() >= {*map(_name_service, stack.services)}:
        with suppress(NotFoundError):
            old_by_name = {
                change.name: change.after if change.HasField("after") else change.before
                for view in client.stacks.history(stack.name)
                for change in view.changes
            } | old_by_name
    return old_by_name


def _list_built_with(
    client: Client, old: api.ServiceSpec, paths: Sequence[tuple[str, ...]]
) -> list[tuple[str, ...]]:
    """Return those of these build arguments for which the deployed image has had a value."""
    found = find_image(client, image_key(old.task.container.image)) if paths else None
    # A deployer's digests begin with a scope.
    digests = {one.rpartition(" ")[2] for one in found.image.build_digests} if found else set[str]()
    return [path for path in paths if mark_argument(path[-1]) in digests]


def list_replaced_files(
    client: Client, stack: Stack, deployed: Sequence[api.ServiceSpec]
) -> list[tuple[str, str]]:
    """Return the noun and name of each secret or config of which `deployed` has another content.

    Only the managers can compare secrets, so they plan a deployment that has nothing else.
    """
    if not (stack.secrets or stack.configs):
        return []
    request = deploy_request(replace(stack, services=[], networks=[], files=()), prune=False)
    request.plan = True
    changes = client.stacks.deploy(request).changes
    containers = [spec.task.container for spec in deployed]
    secrets = {one.secret_id: one.secret_name for each in containers for one in each.secrets}
    configs = {one.config_id: one.config_name for each in containers for one in each.configs}
    same = {one.id for one in changes if one.action != api.STACK_ACTION_REMOVED}
    replaced: list[tuple[str, str]] = []
    for noun, specs, used in (
        ("secret", stack.secrets, secrets),
        ("config", stack.configs, configs),
    ):
        others = [name for key, name in used.items() if key not in same]
        names = (spec.annotations.name for spec in specs)
        replaced += ((noun, n) for n in names if any(_is_version(one, n) for one in others))
    return replaced


def _is_version(stored: str, declared: str) -> bool:
    number = stored.rpartition("_v")[2]
    return stored in (declared, name_version(declared, int(number) if number.isdecimal() else 1))
