"""Fill new volumes with a project's files, before any of its services starts.

A one-off container mounts the volumes, and receives the files as `cp` sends them. Until the files
are durable, a volume has a definition with IMPORTING_LABEL, which stops every deployment. The
label's value is the import's token. A later import of the same volume replaces an unfinished one.
See docs/design/deployments.md.
"""

from __future__ import annotations

import secrets
import tarfile
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.archives import send_archive
from swarm.client.operations.containers import remove_if_exists
from swarm.client.operations.data.volumes import remove_once_free
from swarm.client.operations.files.tree_archives import send_tree
from swarm.client.operations.services import services_of
from swarm.client.operations.waiting.convergence import wait_for_removal, wait_for_services
from swarm.client.operations.waiting.service_states import follow_states
from swarm.compose.files.file_mounts import mount_volume
from swarm.compose.files.persistent_paths import Import
from swarm.compose.stack import Stack
from swarm.model.failover import choose_cautious
from swarm.model.images.reference import DEMO_NAME
from swarm.model.networks.networks import NONE
from swarm.model.services.settings import BACKUP, FAILOVER, NO_BACKUP
from swarm.model.services.tasks import is_terminal
from swarm.model.stacks.project_files import IMPORTING_LABEL
from swarm.model.stacks.stacks import ONE_OFF_OF_LABEL, RUN_LABEL, STACK_LABEL

_FOLDER, _MARKER = "/import", "complete"
_SCRIPT = f"trap 'exit 1' TERM; until [ -e /{_MARKER} ]; do sleep 0.2; done; sync"
# With its suffix, the container's name has at most 63 characters.
_STACK_LENGTH_MAX = 47


def import_files(
    client: Client,
    stack: Stack,
    imports: Sequence[Import],
    planned: Sequence[api.PlannedTask],
    on_start: Callable[[Import], object],
) -> None:
    """Create and fill each volume on the node of a `planned` task that mounts it.

    If that fails, remove the volumes and raise SwarmError.
    """
    names = {one.volume.name for one in imports}
    existing = client.volumes.list().volumes
    volumes = [one for one in existing if one.name in names]
    others = [one for one in existing if one.name not in names]
    if taken := next((one for one in volumes if IMPORTING_LABEL not in one.labels), None):
        raise SwarmError(f"Somebody has created the volume {taken.name} meanwhile. Deploy again.")
    unfinished = {one.name: one.labels[IMPORTING_LABEL] for one in volumes}
    _discard(client, stack.name, dict.fromkeys(names, "") | unfinished)
    token = secrets.token_hex(8)
    token_by_name = {one.volume.name: token if one.has_files else "" for one in imports}
    try:
        marks = [
            client.volumes.create(api.Volume(name=name, labels={IMPORTING_LABEL: token}))
            for name in (one.volume.name for one in imports if one.has_files)
        ]
        for constraints, together in group_by_place(stack, imports, planned, others).items():
            _fill(client, _write_spec(stack, together, constraints), together, on_start)
    except (SwarmError, KeyboardInterrupt):
        with suppress(SwarmError):  # If this fails too, the marks still stop deployments.
            _discard(client, stack.name, token_by_name)
        raise
    for mark in marks:
        client.volumes.remove_definition(mark.id)


def _discard(client: Client, stack: str, token_by_name: Mapping[str, str]) -> None:
    """Remove the containers and the volumes of an import that isn't complete.

    Spare each volume that doesn't have the token. Another import has filled it, or is filling it.
    """
    volumes = (one for one in client.volumes.list().volumes if one.name in token_by_name)
    names = token_by_name.keys() - {
        one.name
        for one in volumes
        if one.labels.get(IMPORTING_LABEL, "") != token_by_name[one.name]
    }
    service_ids = [
        view.service.id
        for view in services_of(client, stack)
        if IMPORTING_LABEL in view.spec.annotations.labels
        if any(mount.source in names for mount in view.spec.task.container.mounts)
    ]
    for service_id in service_ids:
        remove_if_exists(client, service_id)
    wait_for_removal(client, service_ids)
    remove_once_free(client, [one for one in client.volumes.list().volumes if one.name in names])


def group_by_place(
    stack: Stack,
    imports: Sequence[Import],
    planned: Sequence[api.PlannedTask],
    existing: Sequence[api.Volume],
) -> dict[tuple[str, ...], list[Import]]:
    """Map placement constraints to the imports that need them."""
    # The last task decides. Global tasks come first, because they run on every node anyway.
    ordered = sorted(planned, key=lambda task: bool(task.slot))
    groups: dict[tuple[str, ...], list[Import]] = {}
    for one in imports:
        users = {
            spec.annotations.name: spec.task
            for spec in stack.services
            if any(mount.source == one.volume.name for mount in spec.task.container.mounts)
        }
        node_ids = [task.node_id for task in ordered if task.service_name in users]
        constraints = [*map(_require_node, node_ids[-1:])] or _place_idle(users.values(), existing)
        groups.setdefault(tuple(constraints), []).append(one)
    return groups


def _place_idle(tasks: Collection[api.TaskSpec], existing: Sequence[api.Volume]) -> list[str]:
    """Return constraints for services that have no task in the plan, such as scheduled jobs."""
    mounted = {mount.source for task in tasks for mount in task.container.mounts}
    node_ids = {one.node_id for one in existing if one.name in mounted}
    if len(node_ids := node_ids - {""}) == 1:
        return [*map(_require_node, node_ids)]
    return sorted({text for task in tasks for text in task.placement.constraints})


def _require_node(node_id: str) -> str:
    return f"node.id=={node_id}"


def _write_spec(
    stack: Stack, imports: Sequence[Import], constraints: Sequence[str]
) -> api.ServiceSpec:
    labels = {
        STACK_LABEL: stack.name,
        RUN_LABEL: "true",
        ONE_OFF_OF_LABEL: f"{stack.name}_import",
        IMPORTING_LABEL: "true",
        BACKUP.label: NO_BACKUP,
    }
    # The data begins with this container, so the stack's label must already count.
    failovers = (spec.annotations.labels.get(FAILOVER.label, "") for spec in stack.services)
    if (failover := choose_cautious(failovers)) and not stack.data_from:
        labels[FAILOVER.label] = failover
    name = f"{stack.name[:_STACK_LENGTH_MAX]}_import-{secrets.token_hex(4)}"
    mounts = (
        mount_volume(one.volume._replace(subpath=""), f"{_FOLDER}/{one.volume.name}")
        for one in imports
    )
    task = api.TaskSpec(
        container=api.ContainerSpec(image=DEMO_NAME, command=["sh", "-c", _SCRIPT], mounts=mounts),
        restart=api.RestartPolicy(condition=api.RESTART_CONDITION_NONE),
        placement=api.Placement(constraints=constraints),
        networks=[api.NetworkReference(network_id=NONE)],
    )
    return api.ServiceSpec(
        annotations=api.Annotations(name=name, labels=labels),
        task=task,
        replicated=api.ReplicatedService(replicas=1),
        data_from=stack.data_from,
    )


def _fill(
    client: Client,
    spec: api.ServiceSpec,
    imports: Sequence[Import],
    on_start: Callable[[Import], object],
) -> None:
    service_id = client.services.create(spec).service.service.id
    wait_for_services(client, [service_id], verify_s=0)
    task_id = client.tasks.list(service_ids=[service_id])[0].task.id
    for one in imports:
        on_start(one)
        target = f"{_FOLDER}/{one.volume.name}/{one.volume.subpath}"
        send_tree(client, task_id, one.path, target, only_folders=not one.has_files)
    send_archive(client, task_id, "/", [(tarfile.TarInfo(_MARKER), Path())])
    _await_success(client, service_id, task_id)
    client.services.remove(service_id)
    wait_for_removal(client, [service_id])


def _await_success(client: Client, service_id: str, task_id: str) -> None:
    with closing(follow_states(client, [service_id])) as changes:
        for _ in changes:
            view = client.tasks.get(task_id)
            if view.task.status.state == api.TASK_STATE_COMPLETE:
                return
            if view.node_down or is_terminal(view.task):
                raise SwarmError("The node hasn't confirmed the imported files. Deploy again.")
