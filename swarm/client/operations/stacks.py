"""Load Compose files, and deploy them as stacks."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.builds import read_file
from swarm.client.operations.convergence import wait_for_services
from swarm.client.operations.digests import keep_image, pin_images
from swarm.client.operations.domains import require_https, wait_for_certificates
from swarm.client.operations.images import find_image
from swarm.client.operations.imports import import_files
from swarm.client.operations.local_disk import read_commit
from swarm.client.operations.project_files import resolve_files
from swarm.client.operations.services import services_of
from swarm.client.operations.stack_builds import UNBUILT_ID, build_stack, full_name, plan_builds
from swarm.compose.dialect import Dialect
from swarm.compose.errors import ComposeError, NoSuchServiceError
from swarm.compose.persistent_paths import Import
from swarm.compose.project import Project, format_notes
from swarm.compose.project_files import ProjectFiles
from swarm.compose.stack import Stack, stack_of
from swarm.compose.workflow import Workflow
from swarm.model.images.reference import is_demo
from swarm.model.messages import copy_with
from swarm.model.services.updates import is_rolling_back
from swarm.model.stacks.stacks import IMAGE_LABEL, STACK_NAME
from swarm.model.traefik.short_form import list_certified

# The loader is imported on first use, because its libraries for YAML and schemas load slowly.
if TYPE_CHECKING:
    from swarm.compose.loader import Loader

Reader = Callable[[str], bytes]
_OBJECT_NAME = re.compile(r"(?:service|network|secret|config) [^ :]+")


def load_stack(
    name: str, *files: str, environment: Mapping[str, str] = os.environ, **options: Any
) -> Stack:
    """Read Compose files as `swarmctl stack deploy` does. `options` are passed to `Loader.load`."""
    return read_stack(read_project(files, environment, Dialect.STACK, name=name, **options), name)


def deploy_stack(
    client: Client,
    stack: Stack,
    *,
    prune: bool = False,
    login: Callable[[str], str] | None = None,
    imports: Sequence[str] = (),
) -> list[str]:
    """Pin and build a stack's images, and deploy it in one atomic change. Return the warnings.

    With `prune`, remove its services that the files no longer have. `login` returns the registry
    credentials for an image. `imports` are relative paths to copy into volumes, as with `--import`.
    """
    check_domains(client, stack)
    files = resolve_files(client, stack, imports)
    notes = format_notes([*stack.notes, *files.notes])
    warnings = [*notes, *resolve_images(client, stack, "always", login)]
    build_stack(client, stack)
    fill_volumes(client, stack, files.imports, prune=prune)
    return [*warnings, *send_stack(client, stack, prune=prune, login=login).warnings]


def plan_stack(
    client: Client,
    stack: Stack,
    *,
    prune: bool = False,
    check_index: int | None = None,
    resolve: str | None = "always",
    login: Callable[[str], str] | None = None,
    files: ProjectFiles | None = None,
) -> tuple[api.PlanResponse, list[str]]:
    """Return what `deploy_stack` would build and change, and the warnings. Change nothing.

    `resolve` is the value of `--resolve-image`, or None to leave pulled images as they are.
    Pass `files` if you have called `resolve_files` already.
    """
    check_domains(client, stack)
    stack = replace(stack, services=[*map(copy_with, stack.services)], secrets=[*stack.secrets])
    warnings: list[str] = []
    if files is None:
        files = resolve_files(client, stack)
        warnings += format_notes(files.notes)
    warnings += resolve_images(client, stack, resolve, login) if resolve else []
    builds = plan_builds(client, stack)
    answer = _plan_request(client, stack, prune=prune, check_index=check_index)
    answer.builds.extend(builds)
    answer.notes.extend(
        f"The volume {one.volume.name} gets the files of {stack.short_path(one.path)} first."
        for one in files.imports
        if one.has_files
    )
    for planned in answer.objects:
        if (image := planned.new_service.task.container.image).endswith(UNBUILT_ID):
            planned.new_service.task.container.image = f"{image.partition('@')[0]} (new build)"
    return answer, warnings


def check_domains(client: Client, stack: Stack) -> None:
    """Raise SwarmError if the stack has `x-domains`, but the cluster can't serve them."""
    for _, domain, place in stack.list_domains()[:1]:
        require_https(client, f"{place}: The domain {domain}", stack.networks)


def list_awaited_domains(stack: Stack) -> list[str]:
    """Return the domains in `x-domains` that get a certificate."""
    certified = {domain for spec in stack.services for domain in list_certified(spec)}
    return sorted(certified.intersection(domain for _, domain, _ in stack.list_domains()))


def _plan_request(
    client: Client, stack: Stack, *, prune: bool, check_index: int | None
) -> api.PlanResponse:
    request = deploy_request(stack, prune=prune, check_index=check_index)
    with locate_errors(stack):
        return client.cluster.plan([api.PlannedChange(deploy_stack=request)])


def fill_volumes(
    client: Client,
    stack: Stack,
    imports: Sequence[Import],
    *,
    prune: bool,
    check_index: int | None = None,
    on_start: Callable[[Import], object] = lambda _: None,
) -> None:
    """Carry out the imports of a stack that is ready to be sent, or raise SwarmError.

    A plan chooses the nodes. It also makes sure that the managers would accept the stack.
    """
    if imports:
        planned = _plan_request(client, stack, prune=prune, check_index=check_index).started
        import_files(client, stack, imports, planned, on_start)


def wait_for_stack(client: Client, stack: Stack, timeout_s: float | None = None) -> None:
    """Wait until the stack's services have converged and its jobs have completed.

    Raise SwarmError as soon as one of them fails, or after `timeout_s`. The certificates for
    `x-domains` then get two more minutes.
    """
    views = services_of(client, stack.name)
    rolled_back = {v.service.name for v in views if is_rolling_back(v.service)}
    # A rollback is no failure if it has led to the spec that the stack asks for.
    request = deploy_request(stack, prune=False, plan=True)
    changes = client.stacks.deploy(request).changes if rolled_back else ()
    wanted = rolled_back.intersection(service_names(changes, api.STACK_ACTION_UNCHANGED))
    wait_for_services(client, stack.names, timeout_s=timeout_s, rollback_requested=wanted)
    list(wait_for_certificates(client, list_awaited_domains(stack)))


def service_names(
    changes: Iterable[api.StackChange], action: api.StackAction.ValueType
) -> list[str]:
    """Return the names of the services to which a deployment has done `action`."""
    return [c.name for c in changes if c.table == api.TABLE_SERVICE and c.action == action]


def send_stack(
    client: Client,
    stack: Stack,
    *,
    prune: bool,
    check_index: int | None = None,
    login: Callable[[str], str] | None = None,
) -> api.DeployStackResponse:
    """Deploy a stack whose images are pinned and built."""
    request = deploy_request(stack, prune=prune, check_index=check_index)
    request.MergeFrom(api.DeployStackRequest(commit=read_commit(stack.folder)))
    if login is not None:
        logins = {s.annotations.name: login(s.task.container.image) for s in stack.services}
        request.registry_auths.update({name: auth for name, auth in logins.items() if auth})
    with locate_errors(stack):
        return client.stacks.deploy(request)


def deploy_request(
    stack: Stack, *, prune: bool, plan: bool = False, check_index: int | None = None
) -> api.DeployStackRequest:
    return api.DeployStackRequest(
        name=stack.name,
        services=stack.services,
        networks=stack.networks,
        secrets=stack.secrets,
        configs=stack.configs,
        unselected_services=stack.unselected,
        skipped_services=stack.skipped,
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
        words = " ".join(word.rstrip(".") for word in re.findall(r"[\w.-]+", error.reason.lower()))
        for service, domain, place in stack.list_domains():
            if f" service {service.lower()} " in f" {words} " and domain in words.split():
                raise type(error)(f"{place}: {error.reason}") from None
        named = _OBJECT_NAME.match(error.reason)
        if named is None or named[0] not in stack.places:
            raise
        raise SwarmError(f"{stack.places[named[0]]}: {error.reason}") from None


def resolve_images(
    client: Client, stack: Stack, when: str, login: Callable[[str], str] | None = None
) -> list[str]:
    """Pin the services' image tags to digests, except for images that the stack builds.

    `when` is the value of `--resolve-image`: "always", "changed" or "never". Return the warnings.
    """
    require_unpulled_images(client, stack)
    running = services_of(client, stack.name)
    specs = pulling_services(stack) if when == "always" else keep_images(stack, running)
    deployed = {view.service.name: view.spec for view in running}
    return [] if when == "never" else pin_images(client, specs, deployed, login)


def require_unpulled_images(client: Client, stack: Stack) -> None:
    """Raise SwarmError if a node would pull an image in spite of `pull_policy: never`."""
    for spec in pulling_services(stack):
        name, image = spec.annotations.name, spec.task.container.image
        is_forbidden = stack.workflows.get(name, Workflow()).pull_policy == "never"
        if is_forbidden and not is_demo(image) and find_image(client, image) is None:
            raise SwarmError(
                f"Service {name} has pull_policy: never, but the cluster doesn't store {image}. "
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
    built = {full_name(name) for build in stack.builds for name in (build.image, *build.tags)}
    return [spec for spec in stack.services if full_name(spec.task.container.image) not in built]


def read_project(
    files: Sequence[str],
    environment: Mapping[str, str],
    dialect: Dialect = Dialect.COMPOSE,
    read: Reader | None = None,
    **options: Any,
) -> Project:
    """Load a Compose project from this machine's files. `options` are passed to `Loader.load`."""
    with as_swarm_error():
        return new_loader(environment, dialect, read).load(files, **options)


def read_stack(project: Project, name: str) -> Stack:
    """Convert a project to a stack. Raise SwarmError if the name or the project is invalid."""
    if not STACK_NAME.fullmatch(name):
        raise SwarmError(
            f'invalid stack name "{name}". Use only letters, digits, ".", "_" and "-".'
        )
    with as_swarm_error():
        return stack_of(project, name)


def new_loader(
    environment: Mapping[str, str], dialect: Dialect = Dialect.COMPOSE, read: Reader | None = None
) -> Loader:
    from swarm.compose.loader import Loader

    return Loader(read or read_file, environment, str(Path.cwd()), str(Path.home()), dialect)


@contextmanager
def as_swarm_error() -> Generator[None]:
    """Convert errors in Compose files to SwarmError."""
    try:
        yield
    except (ComposeError, NoSuchServiceError) as error:
        raise SwarmError(str(error)) from None
