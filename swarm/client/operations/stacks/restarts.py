"""Start or restart a stack's services with the edits of their files.

See docs/design/deployments.md.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import replace

from swarm import api
from swarm.client import Client
from swarm.client.operations.files.file_images import pin_file_images
from swarm.client.operations.files.project_files import resolve_files
from swarm.client.operations.services import services_of
from swarm.client.operations.stacks.previews import read_source
from swarm.client.operations.waiting.service_states import ServiceState
from swarm.compose.files.edited_files import (
    adopt_declared_files,
    adopt_sent_files,
    is_deployed_mount,
)
from swarm.compose.project import format_notes
from swarm.compose.stack import Stack
from swarm.model.messages import copy_with
from swarm.model.services.modes import replicas_in, with_replicas
from swarm.model.stacks.stacks import short_name
from swarm.model.text import join_names


def build_restart(
    client: Client, name: str, states: Sequence[ServiceState], declared: Sequence[api.ServiceSpec]
) -> api.DeployStackRequest:
    """Return a request that gives these services of the stack `name` new tasks with their specs.

    The `declared` specs say how many replicas a service gets if `stop` hasn't scaled it to zero.
    """
    deployed = [view.service.name for view in services_of(client, name)]
    unselected = (short_name(name, one) for one in deployed)
    request = api.DeployStackRequest(name=name, unselected_services=unselected, is_restart=True)
    replicas_by_name = {spec.annotations.name: replicas_in(spec) for spec in declared}
    for state in states:
        if not state.is_scaled_to_zero:
            spec = copy_with(state.view.spec)
            spec.task.force_update += 1
        elif replicas := _count_stopped(state) or replicas_by_name.get(state.name):
            spec = with_replicas(state.view.spec, replicas)
        else:
            continue
        for removed in [one for one in spec.depends_on if one.service_name not in deployed]:
            spec.depends_on.remove(removed)
        request.services.append(spec)
    return request


def _count_stopped(state: ServiceState) -> int:
    """Return the number of replicas that `stop` has taken away, or 0."""
    was_stopped = any(task.HasField("stop") for task in state.tasks)
    return replicas_in(state.view.previous_spec) if was_stopped else 0


def add_edited_files(
    client: Client,
    request: api.DeployStackRequest,
    stack: Stack,
    on_upload: Callable[[str], object],
) -> list[str]:
    """Give the request's services the present content of the files that they have. Return warnings.

    Raise SwarmError if a path can't be sent. The request is then unchanged.
    """
    spec_by_name = {spec.annotations.name: spec for spec in request.services}
    sources = [copy_with(one) for one in stack.services if one.annotations.name in spec_by_name]
    for source in sources:
        container, spec = source.task.container, spec_by_name[source.annotations.name]
        binds = (one for one in container.mounts if one.type == api.MOUNT_TYPE_BIND)
        mounts = [one for one in binds if is_deployed_mount(stack, one, spec)]
        container.ClearField("mounts")
        # A checkout without a path must not empty it.
        container.mounts.extend(one for one in mounts if os.path.lexists(one.source))
    stack = replace(stack, services=sources, secrets=[*stack.secrets])
    running = services_of(client, stack.name)
    stack = stack.as_preview(read_source(running))
    files, copies = resolve_files(client, stack, running)
    pin_file_images(client, stack, files.listing_by_path, (one.spec for one in running), on_upload)
    copies.save_choices(client)
    request.dropped_paths.extend(stack.spell_patterns(stack.unsent_patterns))
    kept: set[str] = set()
    for source in stack.services:
        spec = spec_by_name[source.annotations.name]
        kept.update(adopt_sent_files(spec, source))
        adopt_declared_files(spec, source, stack)
    # A deployed secret or config is referred to by its id.
    containers = [spec.task.container for spec in request.services]
    secrets = {one.secret_name for each in containers for one in each.secrets if not one.secret_id}
    configs = {one.config_name for each in containers for one in each.configs if not one.config_id}
    request.secrets.extend(one for one in stack.secrets if one.annotations.name in secrets)
    request.configs.extend(one for one in stack.configs if one.annotations.name in configs)
    warning = (
        f"The services keep their deployed {join_names(sorted(kept))}, because the path is missing "
        "or its mount has changed. To apply that change, run `swarmctl compose up`."
    )
    return [*format_notes(files.notes), *copies.warnings, *([warning] if kept else ())]
