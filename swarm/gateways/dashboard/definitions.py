"""Read the Compose files that people paste, and let them edit what a stack runs (decision 74)."""

from __future__ import annotations

import errno
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.digests import pin_images, pin_new_image
from swarm.client.operations.services import services_of
from swarm.client.operations.stacks import read_stack
from swarm.compose.dialect import Dialect
from swarm.compose.errors import ComposeError
from swarm.compose.export import export_stack
from swarm.compose.loader import Loader
from swarm.compose.stack import Stack
from swarm.model.defaults import with_defaults
from swarm.model.messages import apply_edits, copy_with
from swarm.model.stacks import ONE_OFF_OF_LABEL

# A pasted Compose file is in no folder. Its relative paths are resolved against this made-up one.
_FOLDER = "/pasted"
_COMPOSE_FILE = f"{_FOLDER}/compose.yaml"

_Specs = Mapping[str, api.ServiceSpec]


def read_deployed_specs(client: Client, stack: str) -> _Specs:
    """Map the names of a stack's services to their specs. Raise SwarmError if they are hidden."""
    # Other people's specs arrive without most fields. This call is refused for their stacks.
    with suppress(NotFoundError):
        client.stacks.history(stack)
    views = sorted(services_of(client, stack), key=lambda view: view.service.name)
    return {
        view.service.name: view.spec
        for view in views
        if ONE_OFF_OF_LABEL not in view.spec.annotations.labels
    }


def write_definition(stack: str, deployed: _Specs) -> str:
    """Return a Compose file that describes the deployed services."""
    # A Compose file can't name a service whose name lacks the stack's prefix.
    specs = [spec for name, spec in deployed.items() if name.startswith(f"{stack}_")]
    if not specs:
        raise SwarmError(f"Stack {stack} has no service whose name begins with {stack}_.")
    return export_stack(stack, specs)


def edit_stack(deployed: _Specs, before: Stack, after: Stack) -> Stack:
    """Return the deployed services, with the edits that lead from `before` to `after`.

    Everything else stays, even if the files don't show it or somebody has changed it meanwhile.
    """
    old_by_name = {spec.annotations.name: spec for spec in before.services}
    specs: list[api.ServiceSpec] = []
    for new in after.services:
        name = new.annotations.name
        if name in old_by_name and name in deployed:
            specs.append(_without_file_ids(deployed[name]))
            apply_edits(specs[-1], with_defaults(old_by_name[name]), with_defaults(new))
        else:
            specs.append(new)
    specs += [spec for name, spec in deployed.items() if name not in (*old_by_name, *after.names)]
    old_notes = {note.text for note in before.notes}
    return replace(
        after,
        services=specs,
        networks=[network for network in after.networks if network not in before.networks],
        notes=[note for note in after.notes if note.text not in old_notes],
    )


def pin_edited_images(
    client: Client, specs: Iterable[api.ServiceSpec], deployed: _Specs
) -> list[str]:
    """Pin the images of new services and the images that were edited. Return the warnings."""
    warnings: list[str] = []
    for spec in specs:
        old = deployed.get(spec.annotations.name)
        if old is None:
            warnings += pin_images(client, [spec], {}, None)
        elif old.task.container.image != spec.task.container.image:
            warnings += pin_new_image(client, spec, old, None)
    return warnings


def _without_file_ids(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy that names its secrets and configs, so that it gets their new versions."""
    copy = copy_with(spec)
    for secret in copy.task.container.secrets:
        secret.ClearField("secret_id")
    for config in copy.task.container.configs:
        config.ClearField("config_id")
    return copy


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

    loader = Loader(read_file, {}, _FOLDER, f"{_FOLDER}/~", Dialect.STACK)
    try:
        stack = read_stack(loader.load([_COMPOSE_FILE], name=name), name)
    except (ComposeError, SwarmError) as error:
        raise _needs_files(needed) if needed else SwarmError(str(error)) from None
    needed += [build.context for build in stack.builds]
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
