"""`swarmctl node`: lists, inspects, promotes, demotes and removes nodes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError, act_on_each, find_each
from swarm.cli.framework.flags import (
    docker_bool_option,
    filter_choices,
    filter_option,
    format_option,
    inspect_format_option,
    parse_filters,
    quiet_option,
    wants_pretty,
)
from swarm.cli.framework.session import Session
from swarm.cli.node.update import change_node, update
from swarm.cli.output.inspect import print_inspect
from swarm.cli.output.names import has_label, natural_key
from swarm.cli.output.pretty import node_text
from swarm.cli.output.tables import Column, print_list
from swarm.cli.service.tasks import list_tasks, task_flags
from swarm.client import Client, SwarmError
from swarm.model.docker.cluster import tls_info_to_json
from swarm.model.docker.enum_names import AVAILABILITY, NODE_ROLE, NODE_STATE, REACHABILITY
from swarm.model.docker.json_values import Json
from swarm.model.docker.node import node_to_json

FILTERS = ("id", "label", "membership", "name", "node.label", "role")
_TABLE = (
    "table {{.ID}} {{if .Self}}*{{else}} {{end}}\t{{.Hostname}}\t{{.Status}}\t{{.Availability}}"
    "\t{{.ManagerStatus}}\t{{.EngineVersion}}"
)
_COLUMNS = (
    Column("ID", "ID"),
    Column("Self", ""),
    Column("Hostname", "HOSTNAME"),
    Column("Status", "STATUS"),
    Column("Availability", "AVAILABILITY"),
    Column("ManagerStatus", "MANAGER STATUS"),
    Column("EngineVersion", "ENGINE VERSION"),
    Column("TLSStatus", "TLS STATUS"),
)


@click.group(cls=DockerGroup, name="node", help="Manage Swarm nodes")
def node() -> None:
    pass


node.add_command(update)


@node.command("ls", aliases=("list",), help="List nodes in the swarm")
@filter_option()
@format_option()
@quiet_option()
@click.pass_obj
def ls(session: Session, filter: tuple[str, ...], format: str | None, quiet: bool) -> None:  # noqa: A002
    filters = parse_filters(filter, FILTERS)
    filters |= {
        "role": filter_choices(filters, "role", NODE_ROLE.all),
        "membership": filter_choices(filters, "membership", ("accepted", "pending")),
    }
    client = session.client
    nodes = client.nodes.list()
    own_id = client.nodes.get("self").node.id
    chosen = [view for view in nodes if matches_filters(view, filters)]
    chosen.sort(key=lambda view: (natural_key(view.node.description.hostname), view.node.id))
    rows = [_to_row(view, own_id) for view in chosen]
    if not quiet and format in (None, "table"):
        format = _TABLE  # noqa: A001
    print_list(rows, _COLUMNS, format=format, quiet=quiet)
    for view in chosen:
        if view.node.HasField("quarantine"):
            name, reason = view.node.description.hostname, view.node.quarantine.reason
            click.echo(f"WARNING: node {name} is {reason}", err=True)


def _to_row(view: api.NodeView, own_id: str) -> dict[str, object]:
    found = view.node
    return {
        "ID": found.id,
        "Self": found.id == own_id,
        "Hostname": found.description.hostname,
        "Status": NODE_STATE.name_of(found.status.state).capitalize(),
        "Availability": AVAILABILITY.name_of(found.spec.availability).capitalize(),
        "ManagerStatus": _manager_status(view),
        "EngineVersion": found.description.engine.engine_version,
        "TLSStatus": "Ready",
    }


def _manager_status(view: api.NodeView) -> str:
    if not view.HasField("manager"):
        return ""
    if view.manager.leader:
        return "Leader"
    if view.manager.learner:
        return "Joining"
    return REACHABILITY.name_of(view.manager.reachability).capitalize()


def matches_filters(view: api.NodeView, filters: Mapping[str, Sequence[str]]) -> bool:
    found = view.node
    for key, value in (("id", found.id), ("name", found.description.hostname)):
        wanted = filters.get(key, ())
        if wanted and not value.startswith(tuple(wanted)):
            return False
    roles = filters.get("role", ())
    if roles and NODE_ROLE.name_of(found.role) not in roles:
        return False
    memberships = filters.get("membership", ())
    if memberships and "accepted" not in memberships:
        return False
    labels = found.spec.annotations.labels
    engine = found.description.engine.labels
    return all(has_label(labels, text) for text in filters.get("node.label", ())) and all(
        has_label(engine, text) for text in filters.get("label", ())
    )


@node.command(
    "inspect",
    usage="[OPTIONS] self|NODE [NODE...]",
    help="Display detailed information on one or more nodes",
)
@inspect_format_option()
@docker_bool_option("--pretty", help="Print the information in a human friendly format")
@click.argument("nodes", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, nodes: tuple[str, ...], format: str | None, pretty: bool) -> None:  # noqa: A002
    pretty = wants_pretty(pretty, format)
    found, errors = _find_nodes(session.client, nodes)
    tls_info = tls_info_to_json(root_certificate(session.client)) if found else {}
    objects = [node_to_json(view, tls_info) for view in found]
    if not pretty:
        print_inspect(objects, errors, format=format)
        return
    click.echo("\n".join(node_text(item) for item in objects), nl=False)
    if errors:
        raise CliError("\n".join(errors))


def node_json(client: Client, reference: str) -> Json:
    return node_to_json(client.nodes.get(reference), tls_info_to_json(root_certificate(client)))


def root_certificate(client: Client) -> bytes:
    view = client.cluster.get()
    return view.cluster.root_certificate_pem


@node.command(
    "ps",
    usage="[OPTIONS] [NODE...]",
    help="List tasks running on one or more nodes, defaults to current node",
)
@task_flags
@click.argument("nodes", nargs=-1)
@click.pass_obj
def ps(session: Session, nodes: tuple[str, ...], **flags: Any) -> None:
    found, errors = _find_nodes(session.client, nodes or ("self",))
    if found:
        request = api.ListTasksRequest(node_ids=[view.node.id for view in found])
        list_tasks(session.client, request, **flags)
    if errors:
        raise CliError("\n".join(errors))


@node.command("promote", help="Promote one or more nodes to manager in the swarm")
@click.argument("nodes", metavar="NODE [NODE...]", nargs=-1, required=True)
@click.pass_obj
def promote(session: Session, nodes: tuple[str, ...]) -> None:
    _set_roles(
        session.client,
        nodes,
        api.NODE_ROLE_MANAGER,
        "is already a manager",
        "promoted to a manager in",
    )


@node.command("demote", help="Demote one or more nodes from manager in the swarm")
@click.argument("nodes", metavar="NODE [NODE...]", nargs=-1, required=True)
@click.pass_obj
def demote(session: Session, nodes: tuple[str, ...]) -> None:
    _set_roles(session.client, nodes, api.NODE_ROLE_WORKER, "is already a worker", "demoted in")


def _set_roles(
    client: Client,
    references: Sequence[str],
    role: api.NodeRole.ValueType,
    already: str,
    done: str,
) -> None:
    def change(spec: api.NodeSpec) -> api.NodeSpec:
        new = api.NodeSpec()
        new.CopyFrom(spec)
        new.role = role
        return new

    errors: list[str] = []
    for reference in references:
        try:
            if client.nodes.get(reference).node.spec.role == role:
                click.echo(f"Node {reference} {already}.")
                continue
            change_node(client, reference, change)
        except SwarmError as error:
            errors.append(error.message)
            continue
        manager = "Manager " if role == api.NODE_ROLE_WORKER else "Node "
        click.echo(f"{manager}{reference} {done} the swarm.")
    if errors:
        raise CliError("\n".join(errors))


@node.command(
    "rm",
    usage="[OPTIONS] NODE [NODE...]",
    aliases=("remove",),
    help="Remove one or more nodes from the swarm",
)
@docker_bool_option("--force", "-f", help="Force remove a node from the swarm")
@click.argument("nodes", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, nodes: tuple[str, ...], force: bool) -> None:
    act_on_each(nodes, lambda reference: _remove_node(session.client, reference, force))


def _remove_node(client: Client, reference: str, force: bool) -> None:
    if reference == "self":
        reference = client.nodes.get(reference).node.id
    client.nodes.remove(reference, force=force)


def _find_nodes(client: Client, references: Sequence[str]) -> tuple[list[api.NodeView], list[str]]:
    """Return the distinct nodes found, and an error line for each unknown reference."""
    found, errors = find_each(references, lambda reference: client.nodes.get(reference))
    return list({view.node.id: view for view in found}.values()), errors
