"""Turn the page's buttons into planned changes, which the page shows and then applies."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from swarm import api
from swarm.client import Client
from swarm.client.operations import services
from swarm.client.operations.data.transfer_previews import preview_transfers
from swarm.client.operations.images.digests import pin_new_image
from swarm.client.operations.plans import plan_to_json
from swarm.client.operations.services import services_of
from swarm.client.operations.stacks.data_rollbacks import plan_data_rollback
from swarm.client.operations.stacks.missing_inputs import check_inputs
from swarm.client.operations.stacks.shared_volumes import share_unnamed_volumes
from swarm.client.operations.stacks.stacks import (
    check_domains,
    deploy_request,
    locate_errors,
    resolve_images,
)
from swarm.compose.project import format_notes
from swarm.compose.stack import Stack
from swarm.gateways.dashboard import definitions
from swarm.model.docker.enum_names import AVAILABILITY
from swarm.model.docker.json_values import Json
from swarm.model.messages import copy_with
from swarm.model.services.autoscaling import warn_of_ignored_count


@dataclass(frozen=True)
class Change:
    """A plan as `--plan --format json` prints it, and the call that carries it out."""

    plan: Json
    # This raises SwarmError if the managers refuse, for example because the plan is out of date.
    apply: Callable[[Client], object]


def plan_change(client: Client, asked: Json) -> Change:
    """Plan the change that `asked["kind"]` names. Raise SwarmError if that isn't possible."""
    return _PLANNERS[asked["kind"]](client, asked)


def _plan_request(
    client: Client, request: api.PlannedChange, warnings: Sequence[str] = ()
) -> Change:
    answer = client.cluster.plan([request])
    getattr(request, request.WhichOneof("kind") or "").check_index = answer.index
    answer.warnings[:0] = warnings
    plan = plan_to_json(answer)
    # A promotion changes no spec, and may have no other replica left to replace.
    plan["Changes"] |= request.HasField("end_canaries")
    return Change(plan, partial(_send_request, request))


def _send_request(request: api.PlannedChange, client: Client) -> None:
    match request.WhichOneof("kind"):
        case "update_service":
            client.services.update(request.update_service)
        case "remove_service":
            removal = request.remove_service
            client.services.remove(removal.reference, check_index=removal.check_index)
        case "update_node":
            client.nodes.update(request.update_node)
        case "rollback_stack":
            client.stacks.rollback(request.rollback_stack)
        case "end_canaries":
            client.cluster.end_canaries(request.end_canaries)
        case _:
            client.stacks.deploy(request.deploy_stack)


def _describe_in_words(*notes: str, warnings: Sequence[str] = ()) -> Json:
    """Return the plan of a change that managers can't try in a dry run."""
    return plan_to_json(api.PlanResponse(notes=notes, warnings=warnings)) | {"Changes": True}


def _scale_service(client: Client, asked: Json) -> Change:
    request = services.plan_change(client, asked["id"], services.scale_to(asked["replicas"]))
    return _plan_request(client, request, warn_of_ignored_count(request.update_service.spec))


def _replace_image(client: Client, asked: Json) -> Change:
    warnings: list[str] = []

    def set_image(deployed: api.ServiceSpec) -> api.ServiceSpec:
        spec = copy_with(deployed)
        spec.task.container.image = asked["image"]
        warnings.extend(pin_new_image(client, spec, deployed, None))
        return spec

    return _plan_request(client, services.plan_change(client, asked["id"], set_image), warnings)


def _restart_service(client: Client, asked: Json) -> Change:
    return _plan_request(client, services.plan_change(client, asked["id"], services.force_update))


def _roll_back_service(client: Client, asked: Json) -> Change:
    request = services.plan_change(client, asked["id"], None, rollback_to=asked["revision"])
    return _plan_request(client, request)


def _remove_service(client: Client, asked: Json) -> Change:
    request = api.RemoveServiceRequest(reference=asked["id"])
    return _plan_request(client, api.PlannedChange(remove_service=request))


def _run_job(client: Client, asked: Json) -> Change:
    service = client.services.get(asked["id"]).service
    plan = _describe_in_words(f"A run of {service.name} starts now. Its schedule stays as it is.")
    return Change(plan, lambda client: client.services.run(service.id))


def _end_canaries(client: Client, asked: Json) -> Change:
    target = {"stack": asked["stack"]} if "stack" in asked else {"service": asked["id"]}
    request = api.EndCanariesRequest(promote=asked["kind"] == "promote", **target)
    return _plan_request(client, api.PlannedChange(end_canaries=request))


def _roll_back_stack(client: Client, asked: Json) -> Change:
    request = api.RollbackStackRequest(name=asked["stack"], to=asked["release"])
    if not asked.get("withData"):
        return _plan_request(client, api.PlannedChange(rollback_stack=request))
    plan = plan_data_rollback(client, request)
    words = _describe_in_words(*plan.lines, *plan.notes, warnings=plan.warnings)
    return Change(words, lambda client: client.stacks.rollback(plan.request))


def _deploy_stack(client: Client, asked: Json) -> Change:
    _refuse_viewer(client)
    stack = definitions.read_pasted_stack(asked["name"], asked["text"])
    warnings, advice = resolve_images(client, stack, services_of(client, stack.name))
    warnings += advice
    return _plan_deployment(client, stack, warnings, prune=bool(asked.get("prune")))


def _edit_stack(client: Client, asked: Json) -> Change:
    _refuse_viewer(client)
    deployed = definitions.read_deployed_specs(client, asked["name"])
    before = definitions.read_pasted_stack(asked["name"], asked["loadedText"])
    after = definitions.read_pasted_stack(asked["name"], asked["text"])
    stack = definitions.edit_stack(deployed, before, after)
    warnings = definitions.finish_edits(client, stack.services, deployed)
    return _plan_deployment(
        client, stack, warnings, prune=not set(before.names) <= set(after.names)
    )


def _refuse_viewer(client: Client) -> None:
    """Let the managers refuse a viewer before a file is read, which can take long."""
    client.cluster.plan([])


def _plan_deployment(client: Client, stack: Stack, warnings: list[str], *, prune: bool) -> Change:
    check_domains(client, stack)
    running = services_of(client, stack.name)
    share_unnamed_volumes(client, stack, running)
    check_inputs(client, stack, [view.spec for view in running])
    request = api.PlannedChange(deploy_stack=deploy_request(stack, prune=prune))
    with locate_errors(stack):
        return _plan_request(client, request, [*format_notes(stack.notes), *warnings])


def _back_up(client: Client, asked: Json) -> Change:
    name, node = asked.get("stack") or asked["name"], asked.get("node", "")
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_BACKUP, name=name, node=node)
    return _plan_transfers(client, request)


def _restore_stack(client: Client, asked: Json) -> Change:
    """Plan the restore of the chosen backup, or else that of the stack's lost data."""
    kind, backup_id = api.TRANSFER_KIND_RESTORE, asked.get("backup", "")
    request = api.CreateTransferRequest(
        kind=kind, name=asked["stack"], backup_id=backup_id, only_lost=not backup_id
    )
    return _plan_transfers(client, request)


def _move_data(client: Client, asked: Json) -> Change:
    """Plan a move. If the data's node is down, it continues with the standby's copy."""
    kind = api.TRANSFER_KIND_MOVE
    request = api.CreateTransferRequest(kind=kind, name=asked["name"], node=asked["node"])
    return _plan_transfers(client, request)


def _plan_transfers(client: Client, request: api.CreateTransferRequest) -> Change:
    preview = preview_transfers(client, request)
    plan = _describe_in_words(*preview.lines, warnings=preview.warnings)
    return Change(plan, lambda client: client.transfers.create(preview.request))


def _set_availability(client: Client, asked: Json) -> Change:
    node = client.nodes.get(asked["id"]).node
    node.spec.availability = AVAILABILITY.value_of(asked["availability"])
    node.spec.ClearField("drain")
    if asked.get("isRolling"):
        node.spec.drain.max_unavailable = 1
        node.spec.drain.stop_stateful = asked.get("data") == "stop"
        node.spec.drain.move_volumes = asked.get("data") == "move"
    request = api.UpdateNodeRequest(node_id=node.id, version=node.meta.version, spec=node.spec)
    return _plan_request(client, api.PlannedChange(update_node=request))


_PLANNERS: dict[str, Callable[[Client, Json], Change]] = {
    "scale": _scale_service,
    "image": _replace_image,
    "restart": _restart_service,
    "rollback": _roll_back_service,
    "remove": _remove_service,
    "run": _run_job,
    "promote": _end_canaries,
    "abort": _end_canaries,
    "rollbackStack": _roll_back_stack,
    "deploy": _deploy_stack,
    "edit": _edit_stack,
    "backup": _back_up,
    "restore": _restore_stack,
    "move": _move_data,
    "availability": _set_availability,
}
