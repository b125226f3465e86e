"""`swarmctl compose down`: removes a project and, optionally, its volumes and images."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress

import click

from swarm import api
from swarm.cli.compose.files import ComposeOptions
from swarm.cli.compose.stack_deploy import remove_stack
from swarm.cli.compose.stop import end_tasks, remove_services, stop_services, timeout_option
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import print_warnings, try_each
from swarm.cli.framework.flags import docker_bool_option, ignored_option
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.convergence import wait_for_removal
from swarm.client.operations.service_states import read_states
from swarm.client.operations.volumes import (
    is_anonymous_volume_of,
    list_volumes,
    remove_once_free,
    shown_name,
)
from swarm.compose.stack import Stack
from swarm.model.modes import is_per_node
from swarm.model.stacks import stack_of


@docker_command("down", help="Stop and remove services, networks, secrets and configs")
@click.option(
    "--rmi",
    type=click.Choice(["local", "all"]),
    help='Remove images used by services. "local" removes only those without a custom tag',
)
@timeout_option
@ignored_option(
    "--remove-orphans",
    help="Remove containers for services not defined in the Compose file (always on)",
)
@docker_bool_option(
    "--volumes",
    "-v",
    help='Remove named volumes declared in the "volumes" section of the Compose file and '
    "anonymous volumes attached to containers",
)
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def down(
    options: ComposeOptions,
    services: tuple[str, ...],
    rmi: str | None,
    timeout: int | None,
    volumes: bool,
) -> None:
    client = options.session.client
    stack = options.load_stack(services) if rmi else None
    name = stack.name if stack else options.name
    found = options.find_services(services, name, one_offs=True)
    kept = [] if services else _find_inactive(options, name, found)
    found = [view for view in found if view not in kept]
    if timeout is not None:
        states = read_states(client, found)
        stop_services(client, states, timeout)
        end_tasks(client, [state for state in states if is_per_node(state.view.spec)], timeout)
    if services or kept:
        remove_services(client, found, keeps_data=not volumes)
    else:
        remove_stack(options.session, name, keeps_data=not volumes)
    for view in kept:
        click.echo(f"Keeping service {view.service.name}, whose profile isn't active", err=True)
    wait_for_removal(client, [view.service.id for view in found])
    if volumes:
        mounted = _mount_sources(found) - _mount_sources(kept)
        external = _find_external(options, found)
        _remove_volumes_of(client, name, found, mounted if services or kept else None, external)
    if stack is not None:
        chosen = stack.only([f"{name}_{service}" for service in services]) if services else stack
        _remove_images(client, chosen, only_local=rmi == "local")


def _find_inactive(
    options: ComposeOptions, project: str, services: Sequence[api.ServiceView]
) -> list[api.ServiceView]:
    """Return the services of inactive profiles, which Docker Compose keeps.

    With -p and without -f, nothing is kept, as in Docker. The Compose file in the current folder
    may then belong to another project.
    """
    if options.project_name and not options.files:
        return []
    try:
        inactive = options.find_inactive_names(project)
    except SwarmError:  # A project can be removed even if its file is gone or invalid.
        return []
    return [view for view in services if view.service.name in inactive]


def _find_external(options: ComposeOptions, services: Sequence[api.ServiceView]) -> set[str]:
    """Return the volumes that the file or a deployed service mounts as external.

    A volume's own labels don't tell, because the stack may have created it earlier.
    """
    specs = [view.spec for view in services]
    with suppress(SwarmError):  # A project can be removed even if its file is gone or invalid.
        if options.files or not options.project_name:
            specs += options.load_stack().services
    mounts = (mount for spec in specs for mount in spec.task.container.mounts)
    return {mount.source for mount in mounts if not stack_of(mount.volume_labels)}


def _mount_sources(services: Sequence[api.ServiceView]) -> set[str]:
    return {mount.source for view in services for mount in view.spec.task.container.mounts}


def _remove_images(client: Client, stack: Stack, *, only_local: bool) -> None:
    """Remove the stack's images from the cluster. Print a warning for an image that is in use.

    With `only_local`, remove only the images that the stack builds under their default name.
    """
    local = [one.image for one in stack.builds if one.image == f"{stack.name}-{one.service}"]
    images = local if only_local else [spec.task.container.image for spec in stack.services]
    for image in dict.fromkeys(images):
        try:
            client.images.remove(image)
            click.echo(f"Removing image {image}")
        except NotFoundError:
            continue
        except SwarmError as error:
            print_warnings([error.message])


def _remove_volumes_of(
    client: Client,
    stack: str,
    removed: Sequence[api.ServiceView],
    names: Collection[str] | None,
    external: Collection[str],
) -> None:
    """Remove the stack's volumes, except the external ones.

    If `names` is given, remove only these and the anonymous volumes of the removed services.
    Raise CliError if a volume is still in use.
    """
    copies: dict[str, list[api.Volume]] = {}
    volumes, warnings = list_volumes(client)
    print_warnings(warnings)
    for found in (one for one in volumes if one.name not in external):
        # The labels of a volume on an unreachable node are unknown.
        is_unlabelled = bool(found.status) and not found.labels and found.name in (names or ())
        is_ours = stack in (found.stack, stack_of(found.labels)) or (
            is_unlabelled and found.name.startswith(f"{stack}_")
        )
        is_attached = any(is_anonymous_volume_of(found, one.service, one.spec) for one in removed)
        if is_attached or (is_ours and (names is None or found.name in names)):
            copies.setdefault(shown_name(found), []).append(found)

    def remove(name: str) -> None:
        click.echo(f"Removing volume {name}")
        remove_once_free(client, copies[name])

    try_each(copies, remove)
