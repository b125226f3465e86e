"""Load Compose files as stacks, and pin their images."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.images.builds import read_file
from swarm.client.operations.images.digests import (
    Lookup,
    keep_image,
    look_up_tags,
    pin_newest,
    use_image,
)
from swarm.client.operations.images.images import find_image
from swarm.client.operations.stacks.domains import require_https
from swarm.client.operations.stacks.stack_builds import stored_name
from swarm.compose.errors import ComposeError, NoSuchServiceError
from swarm.compose.project import Project
from swarm.compose.stack import Stack, stack_of
from swarm.model.images.reference import is_demo, short_name
from swarm.model.stacks.stacks import IMAGE_LABEL, STACK_NAME
from swarm.model.text import name_all

# The loader is imported on first use, because its libraries for YAML and schemas load slowly.
if TYPE_CHECKING:
    from swarm.compose.loader import Loader

Reader = Callable[[str], bytes]
UPGRADE_BY_FILE = "set `pull_policy: always`"


def load_stack(
    name: str, *files: str, environment: Mapping[str, str] = os.environ, **options: Any
) -> Stack:
    """Read Compose files as `swarmctl stack deploy` does. `options` are passed to `Loader.load`."""
    return read_stack(read_project(files, environment, name=name, **options), name)


def check_domains(client: Client, stack: Stack) -> None:
    """Raise SwarmError if the stack has `x-domains`, but the cluster can't serve them."""
    # Only the managers know which domains a preview keeps.
    for _, domain, place in () if stack.data_from else stack.list_domains()[:1]:
        require_https(client, f"{place}: The domain {domain}", stack.networks)


def list_awaited_domains(stack: Stack) -> list[str]:
    """Return the domains whose certificates a deployment waits for."""
    return sorted({location.partition("/")[0] for _, location, _ in stack.list_domains()})


def deploy_request(
    stack: Stack, *, prune: bool, check_index: int | None = None
) -> api.DeployStackRequest:
    return api.DeployStackRequest(
        name=stack.name,
        services=stack.services,
        networks=stack.networks,
        secrets=stack.secrets,
        configs=stack.configs,
        unselected_services=stack.unselected,
        prune=prune,
        files=stack.files,
        check_index=check_index,
        data_from=stack.data_from,
    )


@contextmanager
def locate_errors(stack: Stack) -> Generator[None]:
    """Add the Compose file location to errors about an object or a domain of the stack."""
    try:
        yield
    except SwarmError as error:
        domains = {f"domain {name}": place for _, name, place in stack.list_domains()}
        if (place := (stack.places | domains).get(error.subject)) is None:
            raise
        raise type(error)(f"{place}: {error.reason}") from None


def resolve_images(
    client: Client,
    stack: Stack,
    running: Sequence[api.ServiceView],
    when: str = "policy",
    login: Callable[[str], str] | None = None,
    *,
    pulled: Collection[str] = (),
    upgrade_hint: str = UPGRADE_BY_FILE,
) -> tuple[list[str], list[str]]:
    """Pin the services' image tags to digests, except for images that the stack builds.

    `when` says what happens to a tag that the stack has used before. With "always" it gets the
    registry's newest image. With "missing" only an image that a user has pulled or stored replaces
    its own, and with "changed" none does. "policy" lets the file choose between "always" and
    "missing". With "never", no registry is asked. The services in `pulled` have just got the newest
    image. Return the warnings about failed lookups, and the advice about newer images. That ends
    with `upgrade_hint`.
    """
    unpulled = {name for name in stack.names if stack.workflow_of(name).pull_policy == "never"}
    forbidden = (spec for spec in pulling_services(stack) if spec.annotations.name in unpulled)
    require_stored_images(client, forbidden, "pull_policy: never")
    specs = keep_images(stack, running) if when in ("changed", "never") else pulling_services(stack)
    deployed = {view.service.name: view.spec for view in running}
    newest: list[Lookup] = []
    outdated: dict[str, None] = {}
    # A new preview starts with the images that have written its data.
    keeper = stack.name if running else stack.data_from or stack.name
    for spec, found in () if when == "never" else look_up_tags(client, specs, login, keeper):
        name, tag = spec.annotations.name, short_name(spec.task.container.image)
        follows = when == "always" or (when == "policy" and stack.workflow_of(name).follows_tag)
        is_current = found.digest in found.kept_digests
        if found.kept.reference and (is_current or not follows or name in pulled):
            use_image(spec, found.kept.reference, found.kept.platforms)
            if found.digest and "@" in found.kept.reference and not is_current:
                outdated[tag] = None
        else:
            newest.append((spec, found))
    advice = (
        f"There is a newer version of {name_all('image', [*outdated], len(outdated))}, which "
        f"isn't deployed. To upgrade, {upgrade_hint}."
    )
    return pin_newest(newest, deployed), [advice] if outdated else []


def require_stored_images(client: Client, specs: Iterable[api.ServiceSpec], rule: str) -> None:
    """Raise SwarmError if a node would pull an image in spite of a `rule` like "--pull never"."""
    for spec in specs:
        name, image = spec.annotations.name, spec.task.container.image
        if not is_demo(image) and find_image(client, image) is None:
            raise SwarmError(
                f"Service {name} has {rule}, but the cluster doesn't store {image}. "
                "Add the image with `swarmctl build` or `swarmctl image load`."
            )


def keep_images(stack: Stack, running: Iterable[api.ServiceView]) -> list[api.ServiceSpec]:
    """Reuse the deployed image for services whose `image` setting hasn't changed.

    The image is kept even if its tag now points to a newer one. Return the specs of the services
    that are new or whose `image` has changed. Services that build their own image are skipped.
    """
    before = {view.service.name: view.spec for view in running}
    changed: list[api.ServiceSpec] = []
    for spec in pulling_services(stack):
        old = before.get(spec.annotations.name)
        if old is not None and old.annotations.labels.get(IMAGE_LABEL) == spec.task.container.image:
            keep_image(spec, old)
        else:
            changed.append(spec)
    return changed


def pulling_services(stack: Stack) -> list[api.ServiceSpec]:
    """Return the services whose images the stack doesn't build."""
    built = {stored_name(name) for build in stack.builds for name in (build.image, *build.tags)}
    return [spec for spec in stack.services if stored_name(spec.task.container.image) not in built]


def read_project(
    files: Sequence[str],
    environment: Mapping[str, str],
    read: Reader | None = None,
    **options: Any,
) -> Project:
    """Load a Compose project from this machine's files. `options` are passed to `Loader.load`."""
    with as_swarm_error():
        return new_loader(environment, read).load(files, **options)


def read_stack(project: Project, name: str) -> Stack:
    """Convert a project to a stack. Raise SwarmError if the name or the project is invalid."""
    if not STACK_NAME.fullmatch(name):
        raise SwarmError(
            f'invalid stack name "{name}". Use only letters, digits, ".", "_" and "-".'
        )
    with as_swarm_error():
        return stack_of(project, name)


def new_loader(environment: Mapping[str, str], read: Reader | None = None) -> Loader:
    from swarm.compose.loader import Loader

    return Loader(read or read_file, environment, str(Path.cwd()), str(Path.home()))


@contextmanager
def as_swarm_error() -> Generator[None]:
    """Convert errors in Compose files to SwarmError."""
    try:
        yield
    except (ComposeError, NoSuchServiceError) as error:
        raise SwarmError(str(error)) from None
