"""Build the images of a Compose project, or reuse those with the same inputs.

See docs/design/images.md.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.images.builds import (
    BuildError,
    BuildSource,
    add_contexts,
    build_source,
    list_bases,
    normalize_tag,
    open_downloads,
    read_source,
)
from swarm.client.operations.images.images import find_image
from swarm.client.operations.images.remote_contexts import RemoteContexts
from swarm.client.operations.services import services_of
from swarm.client.operations.stacks.build_digests import (
    ContextDigests,
    digest_build,
    digest_context,
    mark_argument,
)
from swarm.compose.errors import WINDOWS_PATH_REASON, is_windows_path
from swarm.compose.specs.builds import Build
from swarm.compose.stack import Stack
from swarm.model.images.reference import (
    REMOTE_CONTEXT,
    UNBUILT_ID,
    InvalidReference,
    parse,
    scope_build_digest,
)
from swarm.model.messages import copy_with
from swarm.model.stacks.stacks import owns_stack, stack_of_annotations

# This digest matches no inputs, but shows that a project has built the image.
_UNKNOWN_INPUTS = "unknown"
# An image stores 16 digests. This leaves four for the digests of the build's inputs.
_MARKED_ARGUMENTS_MAX = 12
_OnOutput = Callable[[str], object]


def build_stack(client: Client, stack: Stack, on_build: _OnOutput, on_output: _OnOutput) -> bool:
    """Build or reuse the stack's images, and pin its services to them. Return True if it built."""
    reused: list[str] = []
    images = build_images(client, stack.builds, on_build, on_output, on_reuse=reused.append)
    _pin_services(stack, images)
    return len(reused) < len(images)


def build_images(
    client: Client,
    builds: Sequence[Build],
    on_build: _OnOutput,
    on_output: _OnOutput,
    *,
    on_reuse: _OnOutput = lambda _: None,
    arguments: Mapping[str, str] | None = None,
) -> list[tuple[Build, str]]:
    """Build each image, unless a lazy build can reuse one. Return the builds with their image ids.

    `on_build` and `on_reuse` get a line about each image. `on_output` gets "" when a build has
    ended. `arguments` override the file's build arguments. Raise BuildError at the first failure.
    """
    images = _Images(client)
    done: list[tuple[Build, str]] = []
    with open_downloads() as remote:
        for job in _read_jobs(client, remote, builds, arguments or {}):
            with _locate_errors(job.build):
                if image_id := images.choose_image(job):
                    on_reuse(f"Image {job.names[0]} is up to date")
                    images.reuse_image(job, image_id)
                else:
                    on_build(f"Building image {job.names[0]}")
                    image_id = images.build_image(job, on_output)
                    on_output("")
            images.id_by_name |= dict.fromkeys(job.all_names, image_id)
            images.ungiven_names |= job.all_names.difference(job.names)
            done.append((job.build, image_id))
    return done


def plan_builds(client: Client, stack: Stack) -> tuple[list[api.PlannedBuild], set[str]]:
    """Return the builds that `build_stack` would run, and the image names that it would move.

    Pin the stack's services as it would, with `UNBUILT_ID` for the images of these builds.
    """
    images = _Images(client)
    planned: list[api.PlannedBuild] = []
    moved: set[str] = set()
    done: list[tuple[Build, str]] = []
    with open_downloads() as remote:
        jobs = _read_jobs(client, remote, stack.builds, {})
    for job in jobs:
        image_id = images.choose_image(job)
        if not image_id:
            service, reason = f"{stack.name}_{job.build.service}", images.explain_build(job)
            planned.append(api.PlannedBuild(image=job.names[0], service=service, reason=reason))
        moved.update(one for one in job.names if not image_id or images.find_named(one) != image_id)
        done.append((job.build, image_id or UNBUILT_ID))
        images.id_by_name |= dict.fromkeys(job.all_names, image_id or UNBUILT_ID)
    _pin_services(stack, done)
    return planned, moved


def pin_own_images(client: Client, stack: Stack) -> None:
    """Pin services to the images that earlier builds have left under the stack's own names."""
    built = {stored_name(one.image) for one in stack.builds}
    for written, own in stack.own_images.items():
        name = stored_name(written)
        if name in built or name == stored_name(own) or not (found := find_image(client, own)):
            continue
        is_ungiven = stack.data_from or not may_give_name(client, name, own)
        if is_ungiven or _runs_newer(client, stack, name, found.image):
            for container in (spec.task.container for spec in stack.services):
                if stored_name(container.image) == name:
                    container.image = f"{name}@{found.image.id}"


def _runs_newer(client: Client, stack: Stack, name: str, image: api.Image) -> bool:
    """Return True if the stack runs the image under this name, and no newer image has the name."""
    named = find_image(client, name)
    if named and named.image.meta.created_at_ns > image.meta.created_at_ns:
        return False
    deployed = (view.spec.task.container.image for view in services_of(client, stack.name))
    return f"{name}@{image.id}" in deployed


def _choose_names(client: Client, build: Build) -> list[str]:
    """Return the file's names for an image, with the stack's own name for each forbidden one."""
    written, own = map(normalize_tag, [build.image, *build.tags]), stored_name(build.own_image)
    if build.is_of_preview:
        return [own]
    chosen = (name if name == own or may_give_name(client, name, own) else own for name in written)
    return list(dict.fromkeys(chosen))


def may_give_name(client: Client, name: str, own: str = "") -> bool:
    """Return False if the caller is a deployer, and other stacks may mean this image name too."""
    user = client.users.get_caller().user
    if user.spec.role == api.USER_ROLE_ADMIN:
        return True
    # Names such as shop/web:1 and shop-web:1 belong to the stack shop.
    stack, slash, _ = name.partition("/")
    if not (owns_stack(user, stack) if slash else name.partition(":")[0] == own.partition(":")[0]):
        return False
    return all(
        owns_stack(user, stack_of_annotations(view.spec.annotations))
        for view in client.services.list()
        if stored_name(view.spec.task.container.image.partition("@")[0]) == name
        and not view.spec.data_from
    )


def stored_name(image: str) -> str:
    """Return an image's name as the cluster stores it. Leave an invalid name to the managers."""
    try:
        return parse(image).with_default_tag().familiar
    except InvalidReference:
        return image


def _pin_services(stack: Stack, images: Sequence[tuple[Build, str]]) -> None:
    """Add image ids to the specs, because another deployment may move the names meanwhile."""
    id_by_name = {
        stored_name(name): image_id for one, image_id in images for name in (one.image, *one.tags)
    }
    id_by_service = {f"{stack.name}_{one.service}": image_id for one, image_id in images}
    for spec in stack.services:
        name = stored_name(spec.task.container.image)
        if "@" not in name and name in id_by_name:
            image_id = id_by_service.get(spec.annotations.name, id_by_name[name])
            spec.task.container.image = f"{name}@{image_id}"


@dataclass(frozen=True, slots=True)
class _Job:
    """A build whose files have been read. `bases` holds the full names of its base images."""

    build: Build
    settings: api.BuildSettings
    source: BuildSource
    context: ContextDigests
    bases: list[str]

    @property
    def names(self) -> Sequence[str]:
        """The names that the image gets in the cluster."""
        return self.settings.names

    @property
    def all_names(self) -> set[str]:
        """These names, and those by which the file's services and Dockerfiles mean the image."""
        return {*self.names, *map(stored_name, (self.build.image, *self.build.tags))}

    @property
    def own_name(self) -> str:
        return stored_name(self.build.own_image)


def _read_jobs(
    client: Client, remote: RemoteContexts, builds: Sequence[Build], arguments: Mapping[str, str]
) -> list[_Job]:
    """Read all builds before the first one starts. Sort each after the builds of its bases."""
    jobs = [_read_job(client, remote, build, arguments) for build in _with_needs(builds)]
    index_by_name = {name: index for index, job in enumerate(jobs) for name in job.all_names}
    order = TopologicalSorter[int](dict.fromkeys(range(len(jobs)), ()))
    for index, job in enumerate(jobs):
        needed = [stored_name(one.image) for one in job.build.needs]
        order.add(
            index, *{index_by_name.get(name, index) for name in (*job.bases, *needed)} - {index}
        )
        # No registry has these bases, and their own builds have pulled what is newer.
        if job.bases and all(index_by_name.get(base, index) != index for base in job.bases):
            job.settings.pull = False
    try:
        return [jobs[index] for index in order.static_order()]
    except CycleError as error:
        indexes: list[int] = error.args[1]
        circle = " -> ".join(jobs[index].names[0] for index in indexes)
        raise SwarmError(
            f"The images are built from each other in a circle: {circle}. Give one of them "
            "another base image."
        ) from None


def _with_needs(builds: Sequence[Build]) -> list[Build]:
    """Add the builds of unselected services whose images these builds use as contexts."""
    found = list(builds)
    for build in found:
        for needed in build.needs:
            if all(one.service != needed.service for one in found):
                found.append(
                    replace(needed, is_lazy=build.is_lazy, is_of_preview=build.is_of_preview)
                )
    return found


def _read_job(
    client: Client, remote: RemoteContexts, build: Build, arguments: Mapping[str, str]
) -> _Job:
    if not has_context(build):
        reason = (
            WINDOWS_PATH_REASON
            if is_windows_path(build.context)
            else "is not a folder. Create it, or correct the path, which is relative to the "
            "project's folder."
        )
        raise SwarmError(f"{build.context_place}: the build context {build.context} {reason}")
    with _locate_errors(build):
        settings = _to_settings(build, arguments)
        settings.names.extend(_choose_names(client, build))
        file = build.dockerfile
        if file and not REMOTE_CONTEXT.match(build.context):
            file = str(Path(build.context, file))
        source = read_source(remote, settings, build.context, file, build.inline, build.ssh)
        add_contexts(remote, source, settings, build.contexts)
        bases = [stored_name(base) for base in list_bases(client, source.instructions, settings)]
        return _Job(build, settings, source, digest_context(source), bases)


def has_context(build: Build) -> bool:
    return bool(REMOTE_CONTEXT.match(build.context)) or Path(build.context).is_dir()


def _to_settings(build: Build, arguments: Mapping[str, str]) -> api.BuildSettings:
    return api.BuildSettings(
        build_args={**build.arguments, **arguments},
        labels=build.labels,
        target=build.target,
        no_cache=build.no_cache,
        pull=build.pull,
        platform=build.platform,
        secrets=build.secrets,
    )


@contextmanager
def _locate_errors(build: Build) -> Generator[None]:
    try:
        yield
    except SwarmError as error:
        output = error.output if isinstance(error, BuildError) else ""
        message = f"{build.place}: service {build.service}: {error.message}"
        raise BuildError(message, output) from None


@dataclass(slots=True)
class _Images:
    """The cluster's images, as they are after the builds so far."""

    client: Client
    # The names that these builds have given to images, and the bases that were looked up.
    id_by_name: dict[str, str] = field(default_factory=dict[str, str])
    # The builder finds these images only by their ids, because the cluster lacks the file's names.
    ungiven_names: set[str] = field(default_factory=set[str])
    # The file's names for the images that a deployer has built, and for those built from them.
    _untrusted_names: set[str] = field(default_factory=set[str])
    # The images that these builds have made.
    _id_by_digest: dict[str, str] = field(default_factory=dict[str, str])
    _stored: Sequence[api.Image] | None = None
    _is_available_by_id: dict[str, bool] = field(default_factory=dict[str, bool])

    def reuse_image(self, job: _Job, image_id: str) -> None:
        """Give the job's names to an image that `choose_image` has returned."""
        # A deployer's digest counts only for one name, so each name needs it.
        fresh = sorted(self._digest_inputs(job) & self._id_by_digest.keys())
        for name in job.names:
            if fresh or self.find_named(name) != image_id:
                self.client.images.tag(image_id, name, build_digests=fresh)

    def choose_image(self, job: _Job) -> str:
        """Return the id of an image that was built from the job's inputs, or "".

        A deployer can claim any digest, and other stacks may use the file's names. So if an admin
        reuses a deployer's image, or builds on one, the job gets only the stack's own name.
        """
        digests = self._digest_inputs(job)
        image_id = self._find_reusable(job, _add_scopes(job, digests))
        is_untrusted = image_id != self._find_reusable(job, digests) and _is_admin(self.client)
        if is_untrusted or self._untrusted_names.intersection(job.bases):
            self._untrusted_names |= job.all_names
            job.settings.names[:] = [job.own_name]
        return image_id

    def _find_reusable(self, job: _Job, digests: set[str]) -> str:
        if fresh := digests & self._id_by_digest.keys():
            return self._id_by_digest[min(fresh)]
        if not job.build.is_lazy:
            return ""
        # An admin and a deployer give different names, and must still choose the same image.
        named = set(
            map(self.find_named, (job.names[0], job.own_name, stored_name(job.build.image)))
        )
        overridden = {_mark_overridden(digest) for digest in digests}
        found = [
            image
            for image in self._list_images()
            if (digests | overridden if image.id in named else digests) & {*image.build_digests}
        ]
        # The images with these names come first, so another stack's `--pull` changes nothing.
        found.sort(key=lambda image: (image.id not in named, -image.meta.created_at_ns))
        return next((image.id for image in found if self._is_available(image)), "")

    def explain_build(self, job: _Job) -> str:
        """Say why `choose_image` has found no image."""
        if not job.build.is_lazy:
            return "you asked for a build"
        if unbuilt := [base for base in job.bases if self.id_by_name.get(base) == UNBUILT_ID]:
            return f"its base image {unbuilt[0]} is built first"
        digests = _add_scopes(job, self._digest_inputs(job))
        if any(digests & {*image.build_digests} for image in self._list_images()):
            return "no ready node has it"
        if any(job.names[0] in image.names for image in self._list_images()):
            return "its files, build settings or base images have changed"
        return "the cluster doesn't have it"

    def build_image(self, job: _Job, on_output: _OnOutput) -> str:
        has_triggers = False

        def watch_output(text: str) -> None:
            nonlocal has_triggers
            has_triggers = has_triggers or job.source.shows_foreign_step(text)
            on_output(text)

        # With its id, a service's image isn't looked up in a registry, even for `--pull`.
        settings = copy_with(job.settings)
        for context, name in job.settings.contexts.items():
            is_ungiven = stored_name(name) in self.ungiven_names
            if is_ungiven or any(needed.image == name for needed in job.build.needs):
                settings.contexts[context] = f"{name}@{self.id_by_name[stored_name(name)]}"
        for base in self.ungiven_names.intersection(job.bases).difference(job.all_names):
            settings.contexts.setdefault(base, f"{base}@{self.id_by_name[base]}")
        image = build_source(self.client, settings, job.source, watch_output)
        # The ONBUILD triggers of a base image can read files that the Dockerfile doesn't name.
        before, after = (
            context.all_files if has_triggers else context.named_files
            for context in (job.context, digest_context(job.source))
        )
        # If a file has changed meanwhile, we don't know which version the image has.
        digests = [_UNKNOWN_INPUTS]
        if before == after:
            digests = [self._digest_build(job, before)]
            self._id_by_digest[digests[0]] = image.id
            if job.settings.build_args != job.build.arguments:
                as_in_file = replace(job, settings=_to_settings(job.build, {}))
                as_in_file.settings.names.extend(job.names)
                as_in_file.settings.contexts.update(job.settings.contexts)
                digests.append(_mark_overridden(self._digest_build(as_in_file, before)))
        marks = map(mark_argument, job.build.filled_arguments[:_MARKED_ARGUMENTS_MAX])
        self.client.images.tag(image.id, job.names[0], build_digests=[*marks, *digests])
        return image.id

    def _digest_inputs(self, job: _Job) -> set[str]:
        """Return the digests under which an image with the job's inputs may be stored."""
        contexts = (job.context.named_files, job.context.all_files)
        return {self._digest_build(job, context) for context in contexts}

    def _digest_build(self, job: _Job, context_digest: str) -> str:
        # An image that has its base's name would otherwise change its own inputs.
        bases = {base: self._find_base(base) for base in job.bases if base not in job.all_names}
        return digest_build(context_digest, job.settings, bases)

    def _find_base(self, name: str) -> str:
        """Return the id of a base image, or "" if the builder pulls it from a registry."""
        if not self.find_named(name) and name not in self.id_by_name:
            # Only the managers know the other ways to name an image, such as by their registry.
            found = find_image(self.client, name) if _is_valid(name) else None
            self.id_by_name[name] = found.image.id if found else ""
        return self.find_named(name)

    def find_named(self, name: str) -> str:
        named = (image.id for image in self._list_images() if name in image.names)
        return self.id_by_name.get(name) or next(named, "")

    def _list_images(self) -> Sequence[api.Image]:
        if self._stored is None:
            self._stored = self.client.images.list()
        return self._stored

    def _is_available(self, image: api.Image) -> bool:
        """Return True if a ready node has the image's data."""
        if image.id not in self._is_available_by_id:
            # Nodes report a new image with a delay, so their reports are only the second source.
            found = find_image(self.client, image.id)
            self._is_available_by_id[image.id] = bool(found and found.config) or any(
                view.node.status.state == api.NODE_STATE_READY
                and image.id in view.node.description.images.digests
                for view in self.client.nodes.list()
            )
        return self._is_available_by_id[image.id]


def _add_scopes(job: _Job, digests: set[str]) -> set[str]:
    """Return the digests together with the forms in which a deployer stores them."""
    names = job.names[0], job.own_name
    return digests | {scope_build_digest(digest, name) for digest in digests for name in names}


def _is_admin(client: Client) -> bool:
    return client.users.get_caller().user.spec.role == api.USER_ROLE_ADMIN


def _mark_overridden(digest: str) -> str:
    """Return the digest for an image that has these inputs, except for its build arguments."""
    return f"{digest}+arguments"


def _is_valid(name: str) -> bool:
    try:
        parse(name)
    except InvalidReference:
        return False
    return True
