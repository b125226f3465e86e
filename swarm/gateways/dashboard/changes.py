"""Turn the page's buttons into planned changes, which the page shows and then applies."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations import services
from swarm.client.operations.data.transfer_previews import preview_transfers
from swarm.client.operations.history import find_differences
from swarm.client.operations.images.digests import pin_new_image
from swarm.client.operations.plans import find_changes, plan_to_json
from swarm.client.operations.services import services_of, stack_name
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
from swarm.gateways.dashboard.differences import difference_row
from swarm.model.docker.enum_names import AVAILABILITY
from swarm.model.docker.json_values import Json
from swarm.model.messages import copy_with
from swarm.model.services.autoscaling import warn_of_ignored_count
from swarm.model.services.modes import replicas_in
from swarm.model.text import join_names

# More names wouldn't fit into a sentence.
_NAMES_SHOWN = 3


@dataclass(frozen=True)
class Change:
    """A plan as `--plan --format json` prints it, and the call that carries it out."""

    plan: Json
    # This raises SwarmError if the managers refuse, for example because the plan is out of date.
    # If it returns an Outcome, the page follows that.
    apply: Callable[[Client], object]
    # The managers' answer, if they have tried the change in a dry run.
    answer: api.PlanResponse = field(default_factory=api.PlanResponse)


class Outcome(NamedTuple):
    """An applied change. The page waits until its stack works, or else its service."""

    text: str
    stack: str = ""
    service: str = ""
    # The number of the release that the change has made, or 0.
    release: int = 0
    # The change that undoes this one, as `plan_change` takes it.
    undo: Json | None = None
    # If `undo` doesn't restore exactly the state before the change, this says what it does.
    caveat: str = ""


class _StackState(NamedTuple):
    """A stack just before a change."""

    # This is empty if the stack has no release.
    newest: api.Release
    # Maps the name of each service to its spec, which may have changed since that release.
    specs: Mapping[str, api.ServiceSpec]


def plan_change(client: Client, asked: Json) -> Change:
    """Plan the change that `asked["kind"]` names. Raise SwarmError if that isn't possible.

    `asked["showsValues"]` needs no check here. The managers plan only for a user who may change
    the stack, and that user may read its specs.
    """
    change = _PLANNERS[asked["kind"]](client, asked)
    hidden, shown = (find_changes(change.answer, shows_values=one)[0] for one in (False, True))
    chosen = shown if asked.get("showsValues") else hidden
    # Networks, secrets and configs come first, and have no differences.
    objects = change.plan["Objects"][len(change.answer.stack_changes) :]
    for planned, differences in zip(objects, chosen, strict=True):
        planned["Differences"] = list(map(difference_row, differences))
    change.plan["HasHiddenValues"] = hidden != shown
    return change


def _plan_request(
    client: Client,
    request: api.PlannedChange,
    warnings: Sequence[str] = (),
    rollback: api.PlannedChange | None = None,
) -> Change:
    """Plan a request. With `rollback`, that is carried out first."""
    requests = [request] if rollback is None else [rollback, request]
    answer = client.cluster.plan(requests)
    for one in requests:
        getattr(one, one.WhichOneof("kind") or "").check_index = answer.index
    answer.warnings[:0] = warnings
    plan = plan_to_json(answer)
    # A promotion changes no spec, and may have no other replica left to replace.
    plan["Changes"] |= request.HasField("end_canaries")
    if rollback is None:
        return Change(plan, partial(_send_request, request), answer)
    send = partial(_roll_back_and_deploy, rollback.rollback_stack, request.deploy_stack)
    return Change(plan, send, answer)


def _send_request(request: api.PlannedChange, client: Client) -> Outcome | None:
    match request.WhichOneof("kind"):
        case "update_service":
            return _update_service(client, request.update_service)
        case "remove_service":
            removal = request.remove_service
            client.services.remove(removal.reference, check_index=removal.check_index)
        case "update_node":
            client.nodes.update(request.update_node)
        case "rollback_stack":
            asked = request.rollback_stack
            return _make_release(client, asked.name, lambda: client.stacks.rollback(asked).release)
        case "end_canaries":
            ending = request.end_canaries
            client.cluster.end_canaries(ending)
            text = f"You have {'promoted' if ending.promote else 'aborted'} the canary."
            return Outcome(text, ending.stack, ending.service)
        case _:
            sent = request.deploy_stack
            return _make_release(client, sent.name, lambda: client.stacks.deploy(sent).release)
    return None


def _update_service(client: Client, request: api.UpdateServiceRequest) -> Outcome:
    before = client.services.get(request.service_id)
    stack, service = stack_name(before), before.service
    replaced = _read_stack_state(client, stack) if stack else _StackState(api.Release(), {})
    answer = client.services.update(request)
    if answer.release:
        return _describe_release(client, stack, answer.release, replaced)
    if not find_differences(before.spec, answer.service.spec):
        return Outcome(f"You have restarted {service.name}.", service=service.id)
    undo = {"kind": "rollback", "id": service.id, "revision": service.revision}
    return Outcome(f"You have changed {service.name}.", service=service.id, undo=undo)


def _make_release(client: Client, stack: str, send: Callable[[], api.Release]) -> Outcome:
    replaced = _read_stack_state(client, stack)
    return _describe_release(client, stack, send().number, replaced)


def _read_stack_state(client: Client, stack: str) -> _StackState:
    newest = api.Release()
    with suppress(NotFoundError):
        newest = client.stacks.history(stack, brief=True)[-1].release
    return _StackState(newest, {one.service.name: one.spec for one in services_of(client, stack)})


def _describe_release(client: Client, stack: str, number: int, replaced: _StackState) -> Outcome:
    earlier = replaced.newest.number
    if number == earlier:
        return Outcome(f"You have deployed {stack}, which made no new release.", stack)
    outcome = Outcome(f"You have made release {number} of {stack}.", stack, release=number)
    if replaced.newest.result.state != api.RELEASE_STATE_SUCCEEDED:
        return outcome
    # The change has been made, so a failed call must not make it look refused.
    with suppress(SwarmError):
        names = join_names(_list_earlier_changes(client, stack, number, replaced), _NAMES_SHOWN)
        caveat = f"Going back to release {earlier} also undoes an earlier change to {names}."
        return _offer_rollback(outcome, earlier, caveat if names else "")
    return outcome


def _list_earlier_changes(
    client: Client, stack: str, number: int, replaced: _StackState
) -> list[str]:
    """Name the services that had changed since the release before `number`, as by scaling."""
    released = {one.service.name: one.spec for one in services_of(client, stack)}
    for view in client.stacks.history(stack):
        if view.release.number == number:
            released |= {change.name: change.before for change in view.changes}
    return [
        name
        for name, spec in sorted(released.items())
        if find_differences(spec, replaced.specs.get(name, api.ServiceSpec()), shows_values=True)
    ]


def _offer_rollback(outcome: Outcome, release: int, caveat: str) -> Outcome:
    undo = {"kind": "rollbackStack", "stack": outcome.stack, "release": release}
    return outcome._replace(undo=undo, caveat=caveat)


def _roll_back_and_deploy(
    rollback: api.RollbackStackRequest, edits: api.DeployStackRequest, client: Client
) -> Outcome:
    """Edit an earlier release. One deployment of its specs would run its migrations again."""
    restored = client.stacks.rollback(rollback).release
    edits.check_index = max(edits.check_index, restored.meta.version)
    try:
        outcome = _make_release(client, edits.name, lambda: client.stacks.deploy(edits).release)
    except SwarmError as error:
        raise SwarmError(
            f"The stack has returned to release {rollback.to}, but your edits weren't deployed. "
            f"{error.reason}"
        ) from None
    if not outcome.release:
        return outcome
    caveat = f"Going back to release {rollback.to} undoes only your edits."
    return _offer_rollback(outcome, rollback.to, caveat)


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
    release = asked.get("release", 0)
    rollback = definitions.request_rollback(asked["name"], release) if release else None
    if rollback is not None and asked["text"] == asked["loadedText"]:
        return _plan_request(client, rollback)
    deployed = definitions.read_definition(client, asked["name"], release).specs
    before = definitions.read_pasted_stack(asked["name"], asked["loadedText"])
    after = definitions.read_pasted_stack(asked["name"], asked["text"])
    stack = definitions.edit_stack(deployed, before, after)
    warnings = definitions.finish_edits(client, stack.services, deployed)
    prune = not set(before.names) <= set(after.names)
    return _plan_deployment(client, stack, warnings, prune=prune, rollback=rollback)


def _refuse_viewer(client: Client) -> None:
    """Let the managers refuse a viewer before a file is read, which can take long."""
    client.cluster.plan([])


def _plan_deployment(
    client: Client,
    stack: Stack,
    warnings: list[str],
    *,
    prune: bool,
    rollback: api.PlannedChange | None = None,
) -> Change:
    check_domains(client, stack)
    running = services_of(client, stack.name)
    share_unnamed_volumes(client, stack, running)
    check_inputs(client, stack, [view.spec for view in running])
    request = api.PlannedChange(deploy_stack=deploy_request(stack, prune=prune))
    with locate_errors(stack):
        change = _plan_request(client, request, [*format_notes(stack.notes), *warnings], rollback)
    for one in change.answer.objects:
        if one.kept_replicas and replicas_in(one.old_service) != replicas_in(one.new_service):
            raise SwarmError(
                f"The number of replicas of {one.name} would stay {one.kept_replicas}, because its "
                "update waits for a service that has failed. Mend that service too, edit the "
                f"release that serves, or press Scale on the page of {one.name}."
            )
    return change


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
