"""Read the Compose files that people paste, and let them edit a stack's release.

See docs/design/monitoring.md.
"""

from __future__ import annotations

import errno
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.images.digests import pin_images, pin_new_image
from swarm.client.operations.services import services_of
from swarm.client.operations.stacks.stacks import read_stack
from swarm.compose.edits import apply_edits
from swarm.compose.errors import ComposeError
from swarm.compose.export import export_stack
from swarm.compose.loader import Loader
from swarm.compose.stack import Stack
from swarm.model.messages import copy_with
from swarm.model.services.autoscaling import warn_of_ignored_count
from swarm.model.stacks.releases import describe_serving, name_release
from swarm.model.stacks.stacks import ONE_OFF_OF_LABEL, short_name
from swarm.model.text import join_names

# A pasted Compose file is in no folder. Its relative paths are resolved against this made-up one.
_FOLDER = "/pasted"
_COMPOSE_FILE = f"{_FOLDER}/compose.yaml"
# More names wouldn't fit into a sentence.
_NAMES_SHOWN = 3

_Specs = Mapping[str, api.ServiceSpec]


class Definition(NamedTuple):
    """What the editor begins with."""

    # Maps the name of each service to its spec.
    specs: _Specs
    # Sentences that say which release the specs are, and whether it works.
    origin: str
    is_working: bool = True
    # The number of an earlier release that the user may prefer to edit, or 0.
    offered: int = 0


def read_definition(client: Client, stack: str, release: int = 0) -> Definition:
    """Return the stack's present specs, or those that a rollback to `release` would give it.

    Raise SwarmError if they are hidden from the user, or if that rollback would be refused.
    """
    history: Sequence[api.ReleaseView] = ()
    # Other people's specs arrive without most fields. This call is refused for their stacks.
    with suppress(NotFoundError):
        history = client.stacks.history(stack)
    views = services_of(client, stack)
    views = [view for view in views if ONE_OFF_OF_LABEL not in view.spec.annotations.labels]
    if not release:
        return _describe_present(history, views)
    specs = {view.service.name: view.spec for view in views}
    # The release's own specs lack the passwords and domains that a rollback keeps.
    planned = client.cluster.plan([request_rollback(stack, release)]).objects
    for one in sorted(planned, key=lambda one: one.HasField("new_service")):
        specs.pop(one.name, None)
        specs |= {one.name: one.new_service} if one.HasField("new_service") else {}
    origin = (
        f"This is release {release}. The stack first rolls back to it, which undoes all later "
        "changes, and then gets your edits."
    )
    return Definition(dict(sorted(specs.items())), origin)


def request_rollback(stack: str, release: int) -> api.PlannedChange:
    return api.PlannedChange(rollback_stack=api.RollbackStackRequest(name=stack, to=release))


def _describe_present(
    history: Sequence[api.ReleaseView], views: Sequence[api.ServiceView]
) -> Definition:
    specs = {view.service.name: view.spec for view in views}
    if not history:
        return Definition(specs, "This is what was deployed last. The stack has no releases.")
    *earlier, newest = history
    release, result, succeeded = newest.release, newest.release.result, api.RELEASE_STATE_SUCCEEDED
    released = {(one.name, one.service_id, one.revision) for one in release.services}
    present = {(view.service.name, view.service.id, view.service.revision) for view in views}
    names = join_names(sorted({name for name, _, _ in released ^ present}), _NAMES_SHOWN)
    origin = (
        f"This is {name_release(release)}{f', with later changes to {names}' if names else ''}."
    )
    serving = [one.release for one in earlier if one.is_serving]
    if result.state == succeeded and not serving:
        state = "It serves now." if newest.is_serving else "No release is serving now."
        return Definition(specs, f"{origin} {state}", newest.is_serving)
    sentences = [origin]
    if result.state != succeeded:
        verb = "has failed" if result.state == api.RELEASE_STATE_FAILED else "hasn't finished"
        sentences.append(f"It {verb}{f', because {result.reason}' if result.reason else ''}.")
    all_serving = [*serving, release] if newest.is_serving else serving
    sentences += describe_serving(release, result.state, all_serving, offers_rollback=False)
    good = [one.release for one in earlier if one.release.result.state == succeeded]
    offered = [one for one in serving if one in good] or serving
    if result.state == api.RELEASE_STATE_FAILED and good and not offered:
        offered = good
        sentences.append(f"Release {good[-1].number} is the last one that succeeded.")
    return Definition(specs, " ".join(sentences), False, offered[-1].number if offered else 0)


def write_definition(stack: str, deployed: _Specs) -> str:
    """Return a Compose file that describes the deployed services."""
    # A Compose file can't name a service whose name lacks the stack's prefix.
    specs = [spec for name, spec in deployed.items() if name.startswith(f"{stack}_")]
    if not specs:
        raise SwarmError(f"Stack {stack} has no service whose name begins with {stack}_.")
    return export_stack(stack, specs)


def edit_stack(deployed: _Specs, before: Stack, after: Stack) -> Stack:
    """Return a stack with only the services that the edits from `before` to `after` change.

    The others are `unselected`, because deploying them would repeat their failed runs and resume
    their paused updates. Raise SwarmError if somebody has removed an edited service meanwhile.
    """
    old_by_name = {spec.annotations.name: spec for spec in before.services}
    removed = old_by_name.keys() - after.names
    spec_by_name = {name: copy_with(spec) for name, spec in deployed.items() if name not in removed}
    for new in after.services:
        name = new.annotations.name
        if name not in old_by_name:
            spec_by_name[name] = new
        elif name in deployed:
            spec_by_name[name] = apply_edits(deployed[name], old_by_name[name], new)
        elif new != old_by_name[name]:
            raise SwarmError(f"Somebody has removed service {name} meanwhile. Reload the page.")
    new_files = {file.annotations.name for file in (*after.secrets, *after.configs)}
    edited: list[api.ServiceSpec] = []
    for name, spec in spec_by_name.items():
        _forget_ids(spec.task.container, new_files)
        if spec != deployed.get(name) or any(d.service_name in removed for d in spec.depends_on):
            kept = [needed for needed in spec.depends_on if needed.service_name in spec_by_name]
            spec.ClearField("depends_on")
            spec.depends_on.extend(kept)
            edited.append(spec)
    others = spec_by_name.keys() - {spec.annotations.name for spec in edited}
    added = Counter(n.text for n in after.notes) - Counter(n.text for n in before.notes)
    return replace(
        after,
        services=edited,
        unselected=tuple(short_name(after.name, name) for name in sorted(others)),
        networks=[network for network in after.networks if network not in before.networks],
        notes=[note for note in after.notes if note.text in added],
    )


def finish_edits(client: Client, specs: Iterable[api.ServiceSpec], deployed: _Specs) -> list[str]:
    """Pin the images of new services and the images that were edited. Return all warnings."""
    warnings: list[str] = []
    for spec in specs:
        old = deployed.get(spec.annotations.name)
        if old is None:
            warnings += pin_images(client, [spec], {}, None)
            continue
        warnings += warn_of_ignored_count(spec, old.replicated.replicas)
        if old.task.container.image != spec.task.container.image:
            warnings += pin_new_image(client, spec, old, None)
    return warnings


def _forget_ids(container: api.ContainerSpec, names: Collection[str]) -> None:
    """Refer to these secrets and configs only by name, so that their new versions are found."""
    for secret in container.secrets:
        if secret.secret_name in names:
            secret.ClearField("secret_id")
    for config in container.configs:
        if config.config_name in names:
            config.ClearField("config_id")


def read_pasted_stack(name: str, text: str) -> Stack:
    """Read a Compose file without touching this machine's files or environment variables.

    Raise SwarmError if the file is invalid or needs other files.
    """
    needed: list[str] = []

    def read_file(path: str) -> bytes:
        if path == _COMPOSE_FILE:
            return text.encode(errors="replace")
        if path == f"{_FOLDER}/.env":
            raise FileNotFoundError(errno.ENOENT, "No such file")
        # Pretend that the file is empty, so that the error can name all missing files.
        needed.append(path)
        return b""

    loader = Loader(read_file, {}, _FOLDER, f"{_FOLDER}/~")
    try:
        stack = read_stack(loader.load([_COMPOSE_FILE], name=name), name)
    except (ComposeError, SwarmError) as error:
        raise _needs_files(needed) if needed else SwarmError(str(error)) from None
    needed += [build.context for build in stack.builds]
    needed += map(stack.short_path, stack.relative_paths)
    sources = (mount.source for spec in stack.services for mount in spec.task.container.mounts)
    needed += [source for source in sources if f"{source}/".startswith(f"{_FOLDER}/")]
    if needed:
        raise _needs_files(needed)
    return stack


def _needs_files(paths: list[str]) -> SwarmError:
    names = ", ".join(dict.fromkeys(path.replace(_FOLDER, ".", 1) for path in paths))
    return SwarmError(
        f"This Compose file needs other files: {names}. Deploy it from its folder with `swarmctl "
        "stack deploy`."
    )
