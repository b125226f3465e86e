"""`swarmctl compose run`: runs a one-off container with the settings of a service.

The container is deployed as an extra service in the stack, with the label that `swarmctl run` puts
on its containers. Its missing and stopped dependencies are deployed with it. Nothing else changes.
"""

from __future__ import annotations

import secrets
import sys
from collections.abc import Mapping, Sequence
from contextlib import redirect_stdout
from dataclasses import replace
from itertools import chain
from typing import Any

import click

from swarm import api
from swarm.cli.compose.deploy import (
    DeploymentDisplay,
    path_flags,
    read_options,
    registry_auth_option,
)
from swarm.cli.compose.files import ComposeOptions
from swarm.cli.compose.images import image_flags, read_image_flags
from swarm.cli.container.run import await_start, run_in_foreground
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.flags import STRING, docker_bool_option, ignored_option, list_option
from swarm.cli.service.create import read_env_flags
from swarm.cli.service.flags import CAPABILITY, ENV, PORT
from swarm.cli.service.mount_flag import parse_volume_flag
from swarm.cli.service.port_flag import join_ports
from swarm.cli.service.values import merge_env, to_map, updated_capabilities
from swarm.client import Client, SwarmError
from swarm.client.operations.containers import remove_if_exists
from swarm.client.operations.images.digests import is_pinned_to, keep_image
from swarm.client.operations.images.images import find_image, has_image
from swarm.client.operations.services import services_of
from swarm.client.operations.stacks.stacks import read_stack
from swarm.client.operations.waiting.convergence import wait_for_dependencies
from swarm.compose.errors import Place
from swarm.compose.project import UNSET_NOTE, MountedPath, Project
from swarm.compose.specs.command_words import split_command
from swarm.compose.specs.mounts import apply_volume
from swarm.compose.specs.names import Names
from swarm.compose.specs.workflow import Workflow
from swarm.compose.stack import Stack
from swarm.model.containers.detach_keys import DETACH_KEYS, DetachKeys
from swarm.model.messages import copy_with
from swarm.model.networks import proxy
from swarm.model.networks.domains import has_protections
from swarm.model.networks.entrances import describe_port, list_bypasses
from swarm.model.services.containers import REMOVE_AFTER_NS
from swarm.model.services.modes import is_scaled_to_zero
from swarm.model.services.settings import CANARY, SCHEDULE, SNAPSHOT_AFTER, SNAPSHOT_BEFORE
from swarm.model.stacks.stacks import CONTAINER_NAME_LABEL, ONE_OFF_OF_LABEL, RUN_LABEL, short_name
from swarm.model.text import capitalize

# A generated name is the service name plus "-run-" and 8 random characters. The service name is
# truncated to this length, so that the result fits the limit of 63 characters.
_NAME_START_MAX = 50
# Labels that begin like these suit only the service's own program.
_DROPPED_LABELS = (
    *proxy.LABEL_PREFIXES,
    CONTAINER_NAME_LABEL,
    SCHEDULE.label,
    CANARY.label,
    "swarm.autoscale.",
    SNAPSHOT_BEFORE.label,
    SNAPSHOT_AFTER.label,
)


@docker_command(
    "run",
    usage="[OPTIONS] SERVICE [COMMAND] [ARGS...]",
    help="Run a one-off command on a service",
    trailing_command=True,
)
@list_option("--cap-add", type=CAPABILITY, help="Add Linux capabilities")
@list_option("--cap-drop", type=CAPABILITY, help="Drop Linux capabilities")
@docker_bool_option("--detach", "-d", help="Run container in background and print container ID")
@click.option("--entrypoint", type=STRING, help="Override the entrypoint of the image")
@list_option("--env", "-e", type=ENV, help="Set environment variables")
@list_option("--env-from-file", "env_file", help="Set environment variables from file")
@docker_bool_option(
    "--interactive", "-i", help="Keep STDIN open even if not attached", default=True
)
@list_option("--label", "-l", help="Add or override a label")
@click.option("--name", type=STRING, help="Assign a name to the container")
@docker_bool_option("--no-deps", help="Don't start linked services")
@docker_bool_option(
    "--no-tty", "--no-TTY", "-T", help="Disable pseudo-TTY allocation (default: auto-detected)"
)
@ignored_option("--tty", "-t", help="Allocate a pseudo-TTY (auto-detected)", hidden=True)
@list_option("--publish", "-p", type=PORT, help="Publish a container's port(s) on the nodes")
@docker_bool_option("--quiet", "-q", help="Suppress progress output")
@docker_bool_option(
    "--remove-orphans", help="Remove containers for services not defined in the Compose file"
)
@docker_bool_option("--rm", help="Automatically remove the container when it exits")
@docker_bool_option("--service-ports", "-P", help="Run command with all service's ports published")
@docker_bool_option("--use-aliases", help="Use the service's network aliases")
@click.option("--user", "-u", type=STRING, help="Run as specified username or uid")
@list_option("--volume", "-v", help="Bind mount a volume")
@click.option("--workdir", "-w", type=STRING, help="Working directory inside the container")
@image_flags
@path_flags
@registry_auth_option
@click.argument("service")
@click.argument("command", nargs=-1)
@click.pass_obj
def run(options: ComposeOptions, service: str, command: tuple[str, ...], **flags: Any) -> int:
    if flags["service_ports"] and flags["publish"]:
        raise CliError("--service-ports and --publish are incompatible")
    project = options.load_project([service])
    stack = read_stack(project, project.name)
    original = f"{stack.name}_{service}"
    client = options.session.client
    deployed, declared = services_of(client, stack.name), stack.names
    chosen = read_options(
        options.session, flags, prune=flags["remove_orphans"], **read_image_flags(flags)
    )
    hints = options.suggest_stack(stack.name, service)
    print_warnings(f"The command won't see another stack's data. {hint}" for hint in hints)
    stack = stack.only([original]) if flags["no_deps"] else stack
    if deployed:
        stack = _spare_deployed(client, stack, original, deployed, flags)
    declared_spec = stack.services[stack.names.index(original)]
    one_off = _one_off_spec(declared_spec, flags)
    _check_ports(declared_spec, one_off)
    _apply_command(one_off.task.container, command, flags["entrypoint"])
    _apply_settings(one_off.task.container, project, flags)
    name = one_off.annotations.name = _choose_name(client, original, flags["name"], declared)
    specs = [one_off if spec.annotations.name == original else spec for spec in stack.services]
    relative = _find_relative_paths(service, flags["volume"])
    # Without --remove-orphans, no service counts as an orphan.
    spared = declared if flags["remove_orphans"] else [view.service.name for view in deployed]
    if gaps := stack.gaps[original]:
        # This loads the YAML library, which most commands don't need.
        from swarm.compose.lost_values import select_inherited

        gaps = select_inherited(stack.name, declared_spec, one_off, gaps)
    running = replace(
        stack,
        services=specs,
        gaps=stack.gaps | {name: gaps},
        workflows={
            **stack.workflows,
            name: Workflow(volumes_from=stack.workflow_of(original).volumes_from),
        },
        relative_paths=relative | stack.relative_paths,
        unselected=(*stack.unselected, *(short_name(stack.name, one) for one in spared)),
    )
    # Send other output to stderr, because scripts expect only the container's output on stdout.
    with redirect_stdout(sys.stderr):
        DeploymentDisplay(client, stack.name, quiet=flags["quiet"]).deploy(running, chosen)
    service_id = client.services.get(name).service.id
    try:
        wait_for_dependencies(client, name)
    except (SwarmError, KeyboardInterrupt):
        remove_if_exists(client, service_id)
        raise
    if flags["detach"]:
        click.echo(name)
        await_start(client, service_id)
        return 0
    keys = DetachKeys(DETACH_KEYS)
    return run_in_foreground(client, service_id, one_off, keys, rm=flags["rm"])


def _spare_deployed(
    client: Client,
    stack: Stack,
    name: str,
    deployed: Sequence[api.ServiceView],
    flags: Mapping[str, Any],
) -> Stack:
    """Return a stack with only this service and the dependencies that are missing or stopped."""
    started = {view.service.name for view in deployed if not is_scaled_to_zero(view.spec)} - {name}
    specs = [copy_with(spec) for spec in stack.services if spec.annotations.name not in started]
    containers = [spec.task.container for spec in specs]
    images = {container.image for container in containers}
    secret_names = {one.secret_name for container in containers for one in container.secrets}
    config_names = {one.config_name for container in containers for one in container.configs}
    existing = {network.spec.annotations.name for network in client.networks.list()}
    is_new = all(view.service.name != name for view in deployed)
    # As in Docker Compose, only a missing image is built unasked.
    builds = [
        one
        for one in stack.builds
        if one.image in images
        if flags["build"] or not has_image(client, one.image, one.own_image)
    ]
    for spec in () if flags["build"] or flags["pull"] == "always" else specs:
        _avoid_rolled_back_image(client, spec, deployed)
    return replace(
        stack,
        services=specs,
        networks=[one for one in stack.networks if one.annotations.name not in existing],
        secrets=[one for one in stack.secrets if one.annotations.name in secret_names],
        configs=[one for one in stack.configs if one.annotations.name in config_names],
        builds=builds,
        notes=[one for one in stack.notes if is_new or one.text == UNSET_NOTE],
        files=(),
    )


def _avoid_rolled_back_image(
    client: Client, spec: api.ServiceSpec, deployed: Sequence[api.ServiceView]
) -> None:
    """Give the spec the deployed image if the stack has gone back from the last one built.

    A rollback leaves the image's name with the abandoned code, which could repeat a bad migration.
    """
    name = spec.task.container.image
    users = [view for view in deployed if is_pinned_to(view.spec, name)]
    own = (view for view in users if view.service.name == spec.annotations.name)
    if (view := next(chain(own, users), None)) is None or not (named := find_image(client, name)):
        return
    ending = f"@{named.image.id}"
    if not view.spec.task.container.image.endswith(ending):
        revisions = client.services.history(view.service.id).revisions
        if any(one.spec.task.container.image.endswith(ending) for one in revisions):
            keep_image(spec, view.spec)


def _one_off_spec(original: api.ServiceSpec, flags: dict[str, Any]) -> api.ServiceSpec:
    """Derive the spec of a one-off container from a service's spec. The caller renames it.

    The container is never restarted. It gets the service's published ports and network aliases only
    if the flags ask for them. It never gets the service's domains or labels for a proxy.
    """
    spec = api.ServiceSpec(
        annotations=original.annotations, task=original.task, depends_on=original.depends_on
    )
    service = original.annotations.name
    spec.annotations.labels.update({RUN_LABEL: "true", ONE_OFF_OF_LABEL: service})
    for labels in (spec.annotations.labels, spec.task.container.labels):
        for label in [one for one in labels if one.lower().startswith(_DROPPED_LABELS)]:
            del labels[label]
    spec.replicated.replicas = 1
    spec.task.restart.CopyFrom(api.RestartPolicy(condition=api.RESTART_CONDITION_NONE))
    if flags["rm"]:
        spec.remove_after_ns = 0 if flags["detach"] else REMOVE_AFTER_NS
    published = join_ports(flags["publish"])
    spec.endpoint.ports.extend(original.endpoint.ports if flags["service_ports"] else published)
    for network in spec.task.networks:
        network.ClearField("fixed_address")
        if not flags["use_aliases"]:
            network.ClearField("aliases")
    container = spec.task.container
    # The service's health check would probably fail while a different command is running.
    container.health_check.CopyFrom(api.HealthCheck(test=["NONE"]))
    container.open_stdin = flags["interactive"]
    container.tty = not flags["no_tty"] and sys.stdin.isatty() and sys.stdout.isatty()
    container.attach_first = not flags["detach"] and (container.open_stdin or container.tty)
    return spec


def _check_ports(original: api.ServiceSpec, one_off: api.ServiceSpec) -> None:
    """Raise CliError if a published port would skip the protection of the service's domain.

    The manager can't refuse it, because the container has no domain.
    """
    domains = {one.name: one for one in original.domains if has_protections(one)}
    spec = api.ServiceSpec(domains=original.domains, endpoint=one_off.endpoint)
    ports = {describe_port(port).title for port in one_off.endpoint.ports}
    for one, protected in list_bypasses(spec, lambda name: domains.get(name, api.Domain())):
        if one.title in ports:
            problem = f"leads to port {one.port}, and skips the protection of {protected.title}."
            raise CliError(f"{capitalize(one.title)} {problem} {one.remedy}")


def _apply_command(
    container: api.ContainerSpec, command: Sequence[str], entrypoint: str | None
) -> None:
    if entrypoint is None:
        container.args[:] = command or list(container.args)
        return
    try:
        words, _ = split_command(entrypoint)
    except ValueError as error:
        raise CliError(f"--entrypoint: {error}") from None
    container.command[:] = [*words, *command]
    container.ClearField("args")


def _apply_settings(container: api.ContainerSpec, project: Project, flags: dict[str, Any]) -> None:
    given = read_env_flags(flags, project.environment, is_raw=False)
    container.env[:] = merge_env([*container.env, *given])
    container.labels.update(to_map(flags["label"]))
    container.user = flags["user"] or container.user
    container.dir = flags["workdir"] or container.dir
    add, drop = container.capability_add, container.capability_drop
    add[:], drop[:] = updated_capabilities(add, drop, flags["cap_add"], flags["cap_drop"])
    for mount in map(parse_volume_flag, flags["volume"]):
        if mount.type == api.MOUNT_TYPE_VOLUME and mount.source in project.volumes:
            apply_volume(mount, project, Names(project.name), [])
        kept = [other for other in container.mounts if other.target != mount.target]
        container.ClearField("mounts")
        container.mounts.extend([*kept, mount])


def _find_relative_paths(service: str, volumes: Sequence[str]) -> dict[str, MountedPath]:
    """Return the relative paths in the values of `--volume`, which count as the project's."""
    mounts = (parse_volume_flag(text) for text in volumes if text.startswith(".") and ":" in text)
    place = Place("--volume")
    return {one.source: MountedPath(place, "" if one.read_only else service) for one in mounts}


def _choose_name(client: Client, service: str, wanted: str | None, declared: Sequence[str]) -> str:
    """Return a name that no service has, because deploying would overwrite that service."""
    while True:
        name = wanted or f"{service[:_NAME_START_MAX]}-run-{secrets.token_hex(4)}"
        found = (view.service.name for view in client.services.get_existing([name]))
        if name not in declared and name not in found:
            return name
        if wanted:
            raise CliError(f"The name {name} is already in use. Choose another one with --name.")
