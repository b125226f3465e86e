"""Deploys a stack, reports the changes and waits for its services to converge."""

from __future__ import annotations

import re
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from swarm import api
from swarm.cli.compose.stack_services import services_of
from swarm.cli.framework.errors import CliError
from swarm.cli.output.specdiff import diff_specs
from swarm.cli.service.resolve import keep_image, pin_images
from swarm.cli.service.wait import wait_for_service
from swarm.client import Client, SwarmError
from swarm.model.docker.service import readable_spec_to_json
from swarm.model.stacks import IMAGE_LABEL
from swarm.model.units import NS_PER_SECOND

if TYPE_CHECKING:
    from swarm.compose.stack import Build, Stack

_OBJECT_NAME = re.compile(r"(?:service|network|secret|config) [^ :]+")
_NOUNS = {
    api.TABLE_SERVICE: "service",
    api.TABLE_NETWORK: "network",
    api.TABLE_SECRET: "secret",
    api.TABLE_CONFIG: "config",
}
_PROGRESS_VERBS = {
    api.STACK_ACTION_CREATED: "Creating",
    api.STACK_ACTION_UPDATED: "Updating",
    api.STACK_ACTION_REMOVED: "Removing",
}
_PLAN_VERBS = {
    api.STACK_ACTION_CREATED: "create",
    api.STACK_ACTION_UPDATED: "update",
    api.STACK_ACTION_REMOVED: "remove",
}


def deploy_request(
    stack: Stack, *, prune: bool, plan: bool = False, check_index: int | None = None
) -> api.DeployStackRequest:
    return api.DeployStackRequest(
        name=stack.name,
        services=stack.services,
        networks=stack.networks,
        secrets=stack.secrets,
        configs=stack.configs,
        prune=prune,
        plan=plan,
        check_index=check_index,
    )


@contextmanager
def locate_errors(stack: Stack) -> Generator[None]:
    """Add the Compose file location to errors that mention an object in the stack."""
    try:
        yield
    except SwarmError as error:
        named = _OBJECT_NAME.match(error.reason)
        if named is None or named[0] not in stack.places:
            raise
        raise CliError(f"{stack.places[named[0]]}: {error.reason}") from None


def resolve_images(
    client: Client, stack: Stack, when: str, login: Callable[[str], str] | None = None
) -> None:
    """Pin the services' image tags to digests, except for images that the stack builds.

    `when` is the value of `--resolve-image`: "always", "changed" or "never".
    """
    running = services_of(client, stack.name)
    specs = _pulling_services(stack) if when == "always" else keep_images(stack, running)
    if when != "never":
        deployed = {view.service.name: view.spec for view in running}
        for warning in pin_images(client, specs, deployed, login):
            click.echo(f"warning: {warning}", err=True)


def keep_images(stack: Stack, running: Iterable[api.ServiceView]) -> list[api.ServiceSpec]:
    """Reuse the deployed image for services whose `image` setting hasn't changed.

    The image is kept even if its tag now points to a newer one. Return the specs of the services
    that are new or whose `image` has changed. Services that build their own image are skipped.
    """
    before = {view.service.name: view.spec for view in running}
    changed: list[api.ServiceSpec] = []
    for spec in _pulling_services(stack):
        old = before.get(spec.annotations.name)
        if old is not None and old.annotations.labels.get(IMAGE_LABEL) == spec.task.container.image:
            keep_image(spec, old)
        else:
            changed.append(spec)
    return changed


def _pulling_services(stack: Stack) -> list[api.ServiceSpec]:
    built = {name for build in stack.builds for name in (build.image, *build.tags)}
    return [spec for spec in stack.services if spec.task.container.image not in built]


def deploy(
    client: Client,
    stack: Stack,
    *,
    prune: bool,
    quiet: bool = False,
    check_index: int | None = None,
    login: Callable[[str], str] | None = None,
) -> list[str]:
    """Deploy the stack in one atomic change. Its images must have been built.

    Return the names of the services to wait for, in dependency order. `login` returns the registry
    credentials for an image.
    """
    # Don't wait for services that must complete before their dependents start. Waiting for the
    # dependents is enough.
    completing = {
        dependency.service_name
        for spec in stack.services
        for dependency in spec.depends_on
        if dependency.condition == api.DEPENDENCY_CONDITION_COMPLETED
    }
    request = deploy_request(stack, prune=prune, check_index=check_index)
    if login is not None:
        logins = {s.annotations.name: login(s.task.container.image) for s in stack.services}
        request.registry_auths.update({name: auth for name, auth in logins.items() if auth})
    with locate_errors(stack):
        answer = client.stacks.deploy(request)
    for warning in answer.warnings:
        click.echo(f"warning: {warning}", err=True)
    if not quiet:
        print_changes(answer.changes)
    return [
        change.name
        for change in answer.changes
        if change.table == api.TABLE_SERVICE
        and change.action != api.STACK_ACTION_REMOVED
        and change.name not in completing
    ]


def wait_for_services(
    client: Client, names: Sequence[str], *, quiet: bool, timeout: int | None
) -> None:
    """Wait for the services to converge, one at a time.

    Ctrl-C ends the wait. `timeout` is per service, in nanoseconds.
    """
    timeout_s = None if timeout is None else timeout / NS_PER_SECOND
    for name in names:
        if not quiet:
            click.echo(f"{name}:")
        view = client.services.get(name)
        key = view.service.id
        if not wait_for_service(client, key, name, quiet=quiet, timeout_s=timeout_s):
            return


def diff(client: Client, stack: Stack, *, prune: bool) -> bool:
    """Compare the deployed stack with its Compose files and print the differences.

    Return True if they differ.
    """
    request = deploy_request(stack, prune=prune, plan=True)
    with locate_errors(stack):
        changes = client.stacks.deploy(request).changes
    differing = [change for change in changes if change.action != api.STACK_ACTION_UNCHANGED]
    for change in differing:
        click.echo(f"{_PLAN_VERBS[change.action]} {_NOUNS[change.table]} {change.name}")
        if change.HasField("before") and change.HasField("after"):
            before, after = (
                readable_spec_to_json(change.before),
                readable_spec_to_json(change.after),
            )
            for difference in diff_specs(before, after):
                click.echo(f"  {difference}")
    if not differing:
        click.echo(f"Stack {stack.name} is up to date.")
    return bool(differing)


def print_changes(changes: Sequence[api.StackChange]) -> None:
    for change in changes:
        click.echo(_describe_change(change))


def _describe_change(change: api.StackChange) -> str:
    noun = _NOUNS[change.table]
    if change.action == api.STACK_ACTION_UNCHANGED:
        return f"Unchanged {noun} {change.name}"
    known = f" (id: {change.id})" if change.action == api.STACK_ACTION_UPDATED else ""
    return f"{_PROGRESS_VERBS[change.action]} {noun} {change.name}{known}"


def build_images(client: Client, builds: Sequence[Build], *, quiet: bool = False) -> None:
    """Build the images of a Compose project. Raise CliError at the first failure."""
    from swarm.cli.image.build import build_image

    for build in builds:
        context = Path(build.context)
        if not context.is_dir():
            raise CliError(f"{build.place}: the build context {build.context} is not a folder")
        settings = api.BuildSettings(
            names=[build.image, *build.tags],
            build_args=build.arguments,
            labels=build.labels,
            target=build.target,
            no_cache=build.no_cache,
            pull=build.pull,
            platform=build.platform,
            secrets=build.secrets,
        )
        file = str(context / build.dockerfile) if build.dockerfile else None
        try:
            build_image(client, settings, context, file, inline=build.inline, quiet=quiet)
        except SwarmError as error:
            raise CliError(f"{build.place}: service {build.service}: {error.message}") from None
