"""`swarmctl inspect`: finds an object of any kind by name or ID, in Docker's lookup order."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence

import click

from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.framework.flags import STRING, inspect_format_option
from swarm.cli.framework.session import Session
from swarm.cli.node.inspect import node_json
from swarm.cli.output.inspect import print_inspect
from swarm.client import AmbiguousError, Client, NotFoundError, SwarmError
from swarm.client.operations.container_lookup import find_container
from swarm.client.operations.images.images import image_json
from swarm.client.operations.networks import inspect_network
from swarm.client.operations.secrets_configs import CONFIG, SECRET
from swarm.model.docker import codec
from swarm.model.docker.container import container_to_json
from swarm.model.docker.json_values import Json
from swarm.model.docker.service import service_to_json
from swarm.model.docker.task import task_to_json
from swarm.model.images.reference import InvalidReference, parse

# A string of 64 hex digits is a valid image ID but not a valid image name.
_BARE_ID = re.compile(r"[0-9a-f]{64}")


@docker_command(
    "inspect",
    help="Return low-level information on containers, services, tasks, nodes and more",
    unsupported=("--size", "-s"),
)
@inspect_format_option()
@click.option("--type", "kind", type=STRING, help="Only inspect objects of the given type")
@click.argument("references", metavar="NAME|ID", nargs=-1, required=True)
@click.pass_obj
def inspect(
    session: Session, references: tuple[str, ...], format: str | None, kind: str | None
) -> None:
    if kind and kind not in _KINDS:
        known = ", ".join(_KINDS)
        raise CliError(f'"{kind}" is not a valid value for --type: use {known}', EXIT_USAGE)
    _print_objects(session, [kind] if kind else [*_KINDS], references, format)


@docker_command(
    "inspect",
    help="Display detailed information on one or more containers",
    unsupported=("--size", "-s"),
)
@inspect_format_option()
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def inspect_containers(session: Session, references: tuple[str, ...], format: str | None) -> None:
    _print_objects(session, ["container"], references, format)


def _print_objects(
    session: Session, kinds: Sequence[str], references: Sequence[str], format: str | None
) -> None:
    objects: list[object] = []
    errors: list[SwarmError] = []
    for reference in references:
        try:
            objects.append(_find_object(session.client, kinds, reference))
        except (NotFoundError, AmbiguousError) as error:
            errors.append(error)
    print_inspect(objects, errors, format=format)


def _find_object(client: Client, kinds: Sequence[str], reference: str) -> Json:
    """Look up `reference` as each object type in turn, and return the first match as JSON.

    Raise NotFoundError or AmbiguousError if there is no unique match.
    """
    ambiguous: AmbiguousError | None = None
    for kind in kinds:
        try:
            return _KINDS[kind](client, reference)
        except NotFoundError:
            continue
        except AmbiguousError as error:
            # Try the other object types. An ambiguous task ID prefix may be a node's exact name.
            ambiguous = ambiguous or error
    if ambiguous is not None:
        raise ambiguous
    raise NotFoundError.with_prefix(
        f"no such {kinds[0] if len(kinds) == 1 else 'object'}: {reference}"
    )


def _container_json(client: Client, reference: str) -> Json:
    """Return a container's JSON, combining Docker's task and container fields.

    If the container is stopped and has no task, use its service's fields instead.
    """
    container = find_container(client, reference)
    service_id = container.service.id
    # swarmctl uses the ID of a container's service as the container ID.
    shown = container_to_json(container) | {"Id": service_id}
    if container.task is None:
        spec = codec.to_json(container.spec.task)
        return {"ID": service_id, "Spec": spec, "ServiceID": service_id} | shown
    return task_to_json(container.task) | shown


def _image_json(client: Client, reference: str) -> Json:
    if _BARE_ID.fullmatch(reference):
        reference = f"sha256:{reference}"
    try:
        parse(reference)
    except InvalidReference:
        # An invalid image name may still refer to another type of object.
        raise NotFoundError.with_prefix(f"no such image: {reference}") from None
    return image_json(client, reference)


_KINDS: Mapping[str, Callable[[Client, str], Json]] = {
    "container": _container_json,
    "image": _image_json,
    "network": inspect_network,
    "service": lambda client, name: service_to_json(client.services.get(name)),
    "task": lambda client, name: task_to_json(client.tasks.get(name)),
    "node": node_json,
    "secret": SECRET.get_json,
    "config": CONFIG.get_json,
}
