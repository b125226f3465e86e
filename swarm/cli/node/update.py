"""`swarmctl node update`: changes a node's availability, role and labels."""

from __future__ import annotations

from collections.abc import Callable

import click

from swarm import api
from swarm.cli.framework.command import docker_command, was_given
from swarm.cli.framework.errors import EXIT_USAGE, CliError, print_warnings
from swarm.cli.framework.flags import STRING, UINT, docker_bool_option, list_option
from swarm.cli.framework.session import Session
from swarm.cli.machines.access import follow_managers
from swarm.cli.node.drain import wait_for_drain
from swarm.cli.service.change_flags import plan_flags, wait_timeout_flag, warn_of_unused_timeout
from swarm.cli.service.plan import show_plan
from swarm.cli.service.values import to_map
from swarm.client import Client
from swarm.client.connection import retry_on_conflict
from swarm.client.operations.data.transfers import DrainMoves
from swarm.model.docker.enum_names import AVAILABILITY, NODE_ROLE
from swarm.model.docker.json_values import ApiError


@docker_command("update", help="Update a node")
@click.option(
    "--availability", type=STRING, help='Availability of the node ("active", "pause", "drain")'
)
@list_option("--label-add", help='Add or update a node label ("key=value")')
@list_option("--label-rm", help="Remove a node label if exists")
@click.option("--role", type=STRING, help='Role of the node ("worker", "manager")')
@click.option(
    "--max-unavailable",
    type=UINT,
    help="Drain in steps: replace at most this many tasks of a service at a time",
)
@docker_bool_option(
    "--stop-stateful", help="Stop the tasks whose data is on the node until it is active again"
)
@docker_bool_option(
    "--move-volumes", help="Move the node's volumes to other nodes, together with their tasks"
)
@docker_bool_option(
    "--detach", "-d", help="Exit immediately instead of waiting until the node is empty"
)
@docker_bool_option("--quiet", "-q", help="Suppress progress output")
@wait_timeout_flag
@plan_flags
@click.argument("node_reference", metavar="NODE")
@click.pass_obj
def update(
    session: Session,
    node_reference: str,
    availability: str | None,
    label_add: tuple[str, ...],
    label_rm: tuple[str, ...],
    role: str | None,
    max_unavailable: int | None,
    stop_stateful: bool,
    move_volumes: bool,
    detach: bool,
    quiet: bool,
    wait_timeout: int | None,
    plan: bool,
    check_index: int | None,
    format: str | None,
) -> int | None:
    availability = availability and availability.lower()
    role = role and role.lower()
    _check_drain_flags(max_unavailable, stop_stateful, move_volumes, availability)
    if stop_stateful or move_volumes:
        max_unavailable = max_unavailable or 1

    def change(spec: api.NodeSpec) -> None:
        if availability is not None:
            spec.availability = AVAILABILITY.value_of(availability)
            spec.ClearField("drain")
        if max_unavailable:
            spec.drain.max_unavailable = max_unavailable
            spec.drain.stop_stateful = stop_stateful
            spec.drain.move_volumes = move_volumes
        if role is not None:
            spec.role = NODE_ROLE.value_of(role)
        spec.annotations.labels.update(to_map(label_add))
        for key in label_rm:
            if key not in spec.annotations.labels:
                raise CliError(f"key {key} doesn't exist in node's labels")
            del spec.annotations.labels[key]

    if plan:
        request = _update_request(session.client, node_reference, change, check_index)
        return show_plan(session.client, [api.PlannedChange(update_node=request)], format)
    # As in Docker, a plain drain isn't awaited unless the user asks for it.
    asks_to_wait = wait_timeout is not None or was_given(click.get_current_context(), "detach")
    waits = availability == "drain" and (max_unavailable or asks_to_wait) and not detach
    moves = DrainMoves(session.client) if waits else None
    node_id = change_node(session.client, node_reference, change, check_index)
    click.echo(node_reference)
    if role == "manager":
        follow_managers(session)
    warn_of_unused_timeout(wait_timeout, detach=detach)
    if asks_to_wait and not detach and availability != "drain":
        print_warnings(["This command waits only with --availability drain."])
    elif moves is not None:
        wait_for_drain(
            session.client, node_id, node_reference, moves, quiet=quiet, timeout_ns=wait_timeout
        )
    return None


def _check_drain_flags(
    most: int | None, stop_stateful: bool, move_volumes: bool, availability: str | None
) -> None:
    """Raise CliError if --max-unavailable is 0, or a drain's flag is used without a drain."""
    for flag, is_given in (
        ("--stop-stateful", stop_stateful),
        ("--move-volumes", move_volumes),
        ("--max-unavailable", most is not None),
    ):
        if is_given and availability != "drain":
            raise CliError(f"{flag} can only be used with --availability drain", EXIT_USAGE)
    if most == 0:
        raise CliError(
            'invalid argument "0" for "--max-unavailable" flag: at least one task must be allowed '
            "to move",
            EXIT_USAGE,
        )


def change_node(
    client: Client,
    reference: str,
    change: Callable[[api.NodeSpec], None],
    check_index: int | None = None,
) -> str:
    """Apply `change` to a node's spec, retrying on conflicts. Return the node's ID."""

    def update() -> str:
        request = _update_request(client, reference, change, check_index)
        answer = client.nodes.update(request)
        for warning in answer.warnings:
            click.echo(f"Warning: {warning}", err=True)
        return request.node_id

    return retry_on_conflict(update)


def _update_request(
    client: Client, reference: str, change: Callable[[api.NodeSpec], None], check_index: int | None
) -> api.UpdateNodeRequest:
    """Fetch the node's current spec and build the update request from it."""
    found = client.nodes.get(reference).node
    try:
        change(found.spec)
    except ApiError as error:
        raise CliError(str(error)) from error
    return api.UpdateNodeRequest(
        node_id=found.id, version=found.meta.version, spec=found.spec, check_index=check_index
    )
