"""Deploy a stack, and wait until it works. Every command that deploys a file does it here.

See docs/design/deployments.md.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.data.renewals import list_anonymous_volumes, renew_volumes
from swarm.client.operations.files.copies import Copies
from swarm.client.operations.files.file_images import pin_file_images
from swarm.client.operations.files.imports import import_files
from swarm.client.operations.files.local_disk import read_commit
from swarm.client.operations.files.project_files import describe_files, resolve_files
from swarm.client.operations.images.images import has_image
from swarm.client.operations.services import services_of
from swarm.client.operations.stacks.domains import wait_for_certificates
from swarm.client.operations.stacks.missing_inputs import check_inputs
from swarm.client.operations.stacks.previews import (
    cloned_data,
    discarding_builds,
    find_source,
    plan_clone,
    read_source,
)
from swarm.client.operations.stacks.shared_volumes import share_unnamed_volumes
from swarm.client.operations.stacks.stack_builds import (
    build_stack,
    has_context,
    may_give_name,
    pin_own_images,
    plan_builds,
    stored_name,
)
from swarm.client.operations.stacks.stack_pulls import is_published, warn_of_replaced_build
from swarm.client.operations.stacks.stacks import (
    UPGRADE_BY_FILE,
    check_domains,
    deploy_request,
    keep_images,
    locate_errors,
    pulling_services,
    require_stored_images,
    resolve_images,
)
from swarm.client.operations.waiting.convergence import wait_for_removal, wait_for_services
from swarm.client.operations.waiting.health import wait_until_working
from swarm.client.operations.waiting.progress import Convergence
from swarm.client.operations.waiting.service_states import read_states
from swarm.compose.files.copy_rules import FileChoices
from swarm.compose.files.persistent_paths import Import
from swarm.compose.files.project_files import ProjectFiles
from swarm.compose.project import Note
from swarm.compose.specs.builds import Build
from swarm.compose.stack import Stack
from swarm.model.images.reference import UNBUILT_ID
from swarm.model.messages import copy_with
from swarm.model.networks.ports import is_server
from swarm.model.services.modes import is_per_node, replicas_in, with_replicas
from swarm.model.services.updates import has_canary
from swarm.model.stacks.project_files import map_copied_images
from swarm.model.text import join_names


@dataclass(frozen=True)
class DeployOptions:
    """The choices of a deployment that aren't in its files. Services have their full names."""

    # Remove the stack's services that the files no longer have.
    prune: bool = False
    check_index: int | None = None
    # Relative paths to copy into volumes, as with `--import`.
    imports: Sequence[str] = ()
    # This returns the registry credentials for an image. They are stored only with `sends_login`.
    login: Callable[[str], str] = lambda _: ""
    sends_login: bool = False
    # When to look a tag up again. `resolve_images` lists the values.
    resolve: str = "policy"
    # When to copy an image into the cluster first: "policy", "always", "missing" or "never".
    pull: str = "policy"
    # This tells the user how to get a newer image with the command that they have typed.
    upgrade_hint: str = UPGRADE_BY_FILE
    # When to build: "always", "never", or with "policy" if the inputs have changed.
    build: str = "policy"
    # These services get new tasks.
    recreate: Collection[str] = ()
    # These services get empty anonymous volumes. The old data stays under another name.
    renew: Collection[str] = ()
    # These services run again if they have finished. Servers and failed services always do.
    rerun: Collection[str] = ()
    # Only start and scale the deployed services, and leave their other settings as they are.
    keeps_deployed: bool = False
    # If False, the services that don't run yet are scaled to zero.
    starts: bool = True
    # Which version of a file counts, if both a container and the project have changed it.
    files: FileChoices = field(default_factory=FileChoices)
    # Make the stack a preview with a clone of this stack's data. A preview stays one without it.
    data_from: str | None = None


class Observer:
    """Follows a deployment. Override the methods that you need."""

    def on_notes(self, notes: Sequence[Note]) -> None:
        """Receive warnings about lines of the Compose files."""

    def on_advice(self, advice: Sequence[str]) -> None:
        """Receive the other warnings that each deployment gives until the user acts on them."""

    def on_warnings(self, warnings: Sequence[str]) -> None:
        """Receive warnings about this change."""

    def on_step(self, text: str) -> None:
        """Receive a line such as "Importing ./data" when that step begins."""

    def on_image_step(self, text: str) -> None:
        """Receive a line such as "Building image shop-web" when a build or a pull begins."""
        self.on_step(text)

    def on_build_output(self, text: str) -> None:
        """Receive a piece of the builder's output, and "" at the end of each build or pull."""

    def on_progress(self, progress_by_name: Mapping[str, Convergence]) -> None:
        """Receive the services' progress, each time that it may have changed."""

    def on_waiting(self, reason: str) -> None:
        """Receive the reason why the stack doesn't work yet, although its services are up."""


_Views = Sequence[api.ServiceView]
_DEFAULTS, _NOBODY = DeployOptions(), Observer()
_NOT_BUILT = (
    "Run `swarmctl compose build` once to deploy your own code, or set pull_policy: missing. "
    "These images aren't built, because the cluster or a registry has them"
)


def deploy_stack(
    client: Client,
    stack: Stack,
    options: DeployOptions = _DEFAULTS,
    observer: Observer = _NOBODY,
    before_send: Callable[[Stack], object] = lambda _: None,
) -> api.DeployStackResponse:
    """Provide a stack's images and files, and deploy it in one atomic change. Don't wait for it.

    `before_send` gets the stack with its final specs, and may raise SwarmError to stop.
    """
    running = services_of(client, stack.name)
    stack, files, copies = _prepare_stack(client, stack, running, options, observer)
    deployed = [view.spec for view in running]
    for line in describe_files(stack, files, deployed):
        observer.on_step(line)
    pin_file_images(client, stack, files.listing_by_path, deployed, observer.on_step)
    pulled = _select_pulled(client, stack, options)
    for image in sorted({spec.task.container.image for spec in pulled}):
        observer.on_image_step(f"Pulling image {image}")
        observer.on_warnings([*warn_of_replaced_build(client, image, running)])
        list(client.images.pull(image, registry_auth=options.login(image)))
        observer.on_build_output("")
    _resolve_images(
        client, stack, running, options, observer, [spec.annotations.name for spec in pulled]
    )
    with ExitStack() as undo:
        if stack.data_from and not running:
            undo.enter_context(discarding_builds(client, stack))
        if build_stack(client, stack, observer.on_image_step, observer.on_build_output) or pulled:
            running = services_of(client, stack.name)  # Minutes may have passed.
        request = _build_request(client, stack, running, options, copies)
        before_send(stack)
        _prepare_volumes(client, stack, request, options, copies, observer)
        if stack.data_from and not running:
            with locate_errors(stack):  # Nothing is cloned for a stack that is refused.
                client.stacks.deploy(copy_with(request, plan=True))
            undo.enter_context(cloned_data(client, stack, observer.on_step, observer.on_warnings))
        if files.imports:
            _import_files(client, stack, request, files.imports, observer)
        request.MergeFrom(api.DeployStackRequest(commit=read_commit(stack.folder)))
        for spec in request.services if options.sends_login else ():
            if auth := options.login(spec.task.container.image):
                request.registry_auths[spec.annotations.name] = auth
        with locate_errors(stack):
            answer = client.stacks.deploy(request)
    observer.on_warnings(answer.warnings)
    observer.on_advice(answer.advice)
    return answer


def _prepare_volumes(
    client: Client,
    stack: Stack,
    request: api.DeployStackRequest,
    options: DeployOptions,
    copies: Copies,
    observer: Observer,
) -> None:
    if copies.decided:
        _plan_request(client, stack, request)  # No choice is saved for a stack that is refused.
        copies.save_choices(client)
    if renewed := list_anonymous_volumes(client, options.renew):
        _plan_request(client, stack, request)  # Nothing is renewed for a stack that is refused.
        request.ClearField("check_index")
        renew_volumes(client, renewed, observer.on_step)


def _import_files(
    client: Client,
    stack: Stack,
    request: api.DeployStackRequest,
    imports: Sequence[Import],
    observer: Observer,
) -> None:
    # A plan chooses the nodes. It also makes sure that the managers would accept the stack.
    planned = _plan_request(client, stack, request).started

    def announce(one: Import) -> None:
        if one.has_files:
            observer.on_step(f"Importing {stack.short_path(one.path)}")

    import_files(client, stack, imports, planned, announce)


def plan_stack(
    client: Client, stack: Stack, options: DeployOptions = _DEFAULTS, observer: Observer = _NOBODY
) -> api.PlanResponse:
    """Return what `deploy_stack` would build and change. Change nothing."""
    running = services_of(client, stack.name)
    stack, files, copies = _prepare_stack(client, stack, running, options, observer)
    pin_file_images(client, stack, files.listing_by_path, (view.spec for view in running), None)
    _resolve_images(client, stack, running, options, observer)
    builds, names = plan_builds(client, stack)
    request = _build_request(client, stack, running, options, copies)
    answer = _plan_request(client, stack, request, sorted(names))
    answer.builds.extend(builds)
    answer.notes.extend(plan_clone(client, stack) if stack.data_from and not running else ())
    answer.notes.extend(
        f"The volume {one.volume.name} gets the files of {stack.short_path(one.path)} first."
        for one in files.imports
        if one.has_files
    )
    renewed = dict.fromkeys(one.name for one in list_anonymous_volumes(client, options.renew))
    answer.notes.extend(f"The volume {name} starts empty. Its data is kept." for name in renewed)
    for planned in answer.objects:
        if (image := planned.new_service.task.container.image).endswith(UNBUILT_ID):
            planned.new_service.task.container.image = f"{image.partition('@')[0]} (new build)"
    return answer


def wait_for_deployment(
    client: Client,
    stack: str,
    names: Sequence[str],
    changes: Sequence[api.StackChange],
    observer: Observer = _NOBODY,
    *,
    domains: Collection[str] = (),
    timeout_s: float | None = None,
    forgives_broken_checks: bool = True,
    limits_certificates: bool = True,
) -> dict[str, Convergence]:
    """Wait until a deployment or a rollback works, and return the progress of its services.

    `names` are the services that it was asked for, and `changes` its answer. Raise SwarmError as
    soon as one of the stack's services or sites fails, or after `timeout_s`. The certificates for
    `domains` are awaited while they keep arriving. With `limits_certificates`, that takes at most
    another `timeout_s`. `Criteria` describes `forgives_broken_checks`.
    """
    deadline = time.monotonic() + (math.inf if timeout_s is None else timeout_s)
    changed = [change for change in changes if change.table == api.TABLE_SERVICE]
    # An unchanged service may still show the rollback that ended an earlier deployment.
    unchanged = set(names) - {one.name for one in changed if one.action == api.STACK_ACTION_UPDATED}
    progress_by_name = wait_for_services(
        client,
        names,
        timeout_s=timeout_s,
        rollback_requested=unchanged,
        forgives_broken_checks=forgives_broken_checks,
        is_release=True,
        on_progress=observer.on_progress,
    )
    wait_for_removal(client, [one.id for one in changed if one.action == api.STACK_ACTION_REMOVED])
    views = services_of(client, stack)
    # A release with a canary has no result until somebody promotes or aborts it.
    if views and not any(has_canary(view.service) for view in views):
        request, left_s = api.CheckHealthRequest(stack=stack), deadline - time.monotonic()
        wait_until_working(client, request, left_s, observer.on_waiting)
    if read_source(views):  # A preview doesn't get all domains of its file.
        domains = {one.name for view in views for one in view.spec.domains}.intersection(domains)
    limit_s = timeout_s if limits_certificates else None
    list(wait_for_certificates(client, domains, limit_s, observer.on_step))
    return progress_by_name


def _prepare_stack(
    client: Client, stack: Stack, running: _Views, options: DeployOptions, observer: Observer
) -> tuple[Stack, ProjectFiles, Copies]:
    """Check the stack, and return a copy with its relative paths resolved and its builds chosen."""
    stack = stack.as_preview(find_source(client, stack.name, running, options.data_from))
    observer.on_notes(stack.notes)
    check_domains(client, stack)
    observer.on_warnings([*_warn_of_missing_files(client, stack)])
    stack = replace(stack, services=[*map(copy_with, stack.services)], secrets=[*stack.secrets])
    files, copies = resolve_files(client, stack, running, options.imports, options.files)
    check_inputs(client, stack, [view.spec for view in running])
    observer.on_notes(files.notes)
    observer.on_warnings(copies.warnings)
    stack = _select_builds(client, stack, running, options, observer)
    pin_own_images(client, stack)
    return stack, files, copies


def _warn_of_missing_files(client: Client, stack: Stack) -> Iterator[str]:
    with suppress(NotFoundError):
        last = client.stacks.history(stack.name, brief=True)[-1].release
        if stack.files and (missing := [one for one in last.files if one not in stack.files]):
            yield (
                f"This deployment leaves out {join_names(missing)}, which release {last.number} "
                "had. If you still need those settings, name all files and deploy again."
            )


def _select_builds(
    client: Client, stack: Stack, running: _Views, options: DeployOptions, observer: Observer
) -> Stack:
    """Return the stack with the builds that it needs. Unless it is asked for, a build is lazy."""
    builds: list[Build] = []
    own_images = dict(stack.own_images)
    if stack.data_from and stack.builds:  # A preview builds the images that its source builds.
        running = [*running, *services_of(client, stack.data_from)]
    for one in () if options.build == "never" else stack.builds:
        policy = _pull_policy(stack, f"{stack.name}_{one.service}", options)
        # Unless the image is copied into the cluster, the nodes need the login to pull it.
        login = options.login if options.sends_login or policy == "always" else None
        if options.build == "always" or policy == "build":
            builds.append(one)
        elif is_published(client, stack.name, one, policy, running, login):
            observer.on_notes([] if policy else [Note(one.place, _NOT_BUILT, one.image)])
            own_images.pop(one.image, None)
        elif has_context(one) or not has_image(client, one.image, one.own_image):
            builds.append(replace(one, is_lazy=True))
        else:
            observer.on_warnings(
                [f"{one.context} is missing, so image {one.image} is used as it is."]
            )
    return replace(stack, builds=builds, own_images=own_images)


def _pull_policy(stack: Stack, name: str, options: DeployOptions) -> str:
    return stack.workflow_of(name).pull_policy if options.pull == "policy" else options.pull


def _select_pulled(client: Client, stack: Stack, options: DeployOptions) -> list[api.ServiceSpec]:
    """Return the services whose images are pulled first. Nodes pull the others themselves."""
    if stack.data_from:
        return []  # A pulled image would replace the source's at its next deployment.
    # An image such as shop-web has no registry, so a stranger's would be pulled.
    own = {stored_name(name) for name in stack.own_images.values()}
    return [
        spec
        for spec in pulling_services(stack)
        if _pull_policy(stack, spec.annotations.name, options) == "always"
        and stored_name(spec.task.container.image) not in own
        and may_give_name(client, stored_name(spec.task.container.image))
    ]


def _resolve_images(
    client: Client,
    stack: Stack,
    running: _Views,
    options: DeployOptions,
    observer: Observer,
    pulled: Collection[str] = (),
) -> None:
    when = options.resolve if options.pull == "policy" else options.pull
    if options.pull == "never":
        require_stored_images(client, keep_images(stack, running), "--pull never")
    login = options.login if options.sends_login else None
    warnings, advice = resolve_images(
        client, stack, running, when, login, pulled=pulled, upgrade_hint=options.upgrade_hint
    )
    observer.on_warnings(warnings)
    observer.on_advice(advice)


def _build_request(
    client: Client, stack: Stack, running: _Views, options: DeployOptions, copies: Copies
) -> api.DeployStackRequest:
    """Return the request, with the options that depend on what each service does now."""
    share_unnamed_volumes(client, stack, running, options.login if options.sends_login else None)
    request = deploy_request(stack, prune=options.prune, check_index=options.check_index)
    request.dropped_paths.extend(
        stack.spell_patterns([*options.files.overwritten, *stack.unsent_patterns])
    )
    # Only a new task copies files into a volume.
    copying = (
        s
        for s in stack.services
        if copies.overwritten_volumes & {*map_copied_images(s.task.container)}
    )
    recreate = {*options.recreate, *(spec.annotations.name for spec in copying)}
    # Most deployments leave busy services as the file says, and so needn't read their tasks.
    needs_all = recreate or options.keeps_deployed or not options.starts
    asked = [view for view in running if needs_all or not view.running_tasks]
    old_by_name = {old.name: old for old in read_states(client, asked)}
    for spec in request.services:
        old = old_by_name.get(name := spec.annotations.name)
        is_active = old is not None and not old.is_stopped
        reruns = old is not None and old.is_finished and (name in options.rerun or is_server(spec))
        if old is not None and options.keeps_deployed:
            kept, count = old.view.spec, replicas_in(spec)
            spec.CopyFrom(kept if is_per_node(kept) else with_replicas(kept, count))
        if old is not None and (reruns or name in recreate):
            spec.task.force_update = old.view.spec.task.force_update + 1
            request.rerun_services.extend(() if name in recreate else [name])
        if not (options.starts or is_active):
            if not spec.HasField("replicated"):
                raise SwarmError(
                    f"Service {name} can't be created without being started, because its mode is "
                    "not replicated. Leave it out, or start it with `swarmctl compose up`."
                )
            spec.replicated.replicas = 0
    return request


def _plan_request(
    client: Client, stack: Stack, request: api.DeployStackRequest, image_names: Sequence[str] = ()
) -> api.PlanResponse:
    with locate_errors(stack):
        return client.cluster.plan([api.PlannedChange(deploy_stack=request)], image_names)
