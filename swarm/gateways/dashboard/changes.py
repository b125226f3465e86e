"""Turn the page's buttons into requests for the managers, plan them, and apply them."""

from __future__ import annotations

import errno
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations import services
from swarm.client.operations.digests import pin_new_image
from swarm.client.operations.plans import plan_to_json
from swarm.client.operations.stacks import deploy_request, locate_errors, read_stack, resolve_images
from swarm.compose.dialect import Dialect
from swarm.compose.errors import ComposeError
from swarm.compose.loader import Loader
from swarm.compose.stack import Stack
from swarm.model.autoscaling import warn_of_ignored_count
from swarm.model.docker.enum_names import AVAILABILITY
from swarm.model.docker.json_values import Json
from swarm.model.messages import copy_with

# A pasted Compose file is in no folder. Its relative paths are resolved against this made-up one.
_FOLDER = "/pasted"
_COMPOSE_FILE = f"{_FOLDER}/compose.yaml"


@dataclass(slots=True)
class Change:
    """A request that a user has asked for, and the warnings to show with its plan."""

    request: api.PlannedChange
    warnings: list[str] = field(default_factory=list[str])
    # The stack's source, so that errors can name a line of the Compose file.
    stack: Stack | None = None


def prepare_change(client: Client, asked: Json) -> Change:
    """Build the change that `asked["kind"]` names. Raise SwarmError if that isn't possible."""
    return _BUILDERS[asked["kind"]](client, asked)


def plan_change(client: Client, change: Change) -> Json:
    """Return what the change would do. Applying it later fails if its object changes meanwhile."""
    with locate_errors(change.stack) if change.stack else nullcontext():
        answer = client.cluster.plan([change.request])
    getattr(change.request, change.request.WhichOneof("kind") or "").check_index = answer.index
    return plan_to_json(answer) | {"Warnings": [*change.warnings, *answer.warnings]}


def apply_change(client: Client, change: Change) -> None:
    """Send a planned change to the managers. Raise SwarmError if they refuse it."""
    request = change.request
    match request.WhichOneof("kind"):
        case "update_service":
            client.services.update(request.update_service)
        case "remove_service":
            removal = request.remove_service
            client.services.remove(removal.reference, check_index=removal.check_index)
        case "update_node":
            client.nodes.update(request.update_node)
        case _:
            client.stacks.deploy(request.deploy_stack)


def _scale_service(client: Client, asked: Json) -> Change:
    planned = services.plan_change(client, asked["id"], services.scale_to(asked["replicas"]))
    return Change(planned, warn_of_ignored_count(planned.update_service.spec))


def _replace_image(client: Client, asked: Json) -> Change:
    warnings: list[str] = []

    def set_image(deployed: api.ServiceSpec) -> api.ServiceSpec:
        spec = copy_with(deployed)
        spec.task.container.image = asked["image"]
        warnings.extend(pin_new_image(client, spec, deployed, None))
        return spec

    return Change(services.plan_change(client, asked["id"], set_image), warnings)


def _restart_service(client: Client, asked: Json) -> Change:
    return Change(services.plan_change(client, asked["id"], services.force_update))


def _roll_back_service(_client: Client, asked: Json) -> Change:
    request = api.UpdateServiceRequest(
        service_id=asked["id"], rollback=True, rollback_to=asked["revision"]
    )
    return Change(api.PlannedChange(update_service=request))


def _remove_service(_client: Client, asked: Json) -> Change:
    return Change(api.PlannedChange(remove_service=api.RemoveServiceRequest(reference=asked["id"])))


def _set_availability(client: Client, asked: Json) -> Change:
    node = client.nodes.get(asked["id"]).node
    node.spec.availability = AVAILABILITY.value_of(asked["availability"])
    node.spec.ClearField("drain")
    if asked.get("isRolling"):
        node.spec.drain.max_unavailable = 1
        node.spec.drain.stop_stateful = bool(asked.get("stopsStateful"))
    request = api.UpdateNodeRequest(node_id=node.id, version=node.meta.version, spec=node.spec)
    return Change(api.PlannedChange(update_node=request))


def _deploy_stack(client: Client, asked: Json) -> Change:
    # Reading a file can take long, so the managers first get the chance to refuse a viewer.
    client.cluster.plan([])
    stack = read_pasted_stack(asked["name"], asked["text"])
    warnings = [*map(str, stack.notes), *resolve_images(client, stack, "always")]
    request = deploy_request(stack, prune=bool(asked.get("prune")))
    return Change(api.PlannedChange(deploy_stack=request), warnings, stack)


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


_BUILDERS: dict[str, Callable[[Client, Json], Change]] = {
    "scale": _scale_service,
    "image": _replace_image,
    "restart": _restart_service,
    "rollback": _roll_back_service,
    "remove": _remove_service,
    "availability": _set_availability,
    "deploy": _deploy_stack,
}
