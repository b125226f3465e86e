"""`swarmctl node`: lists, inspects, promotes, demotes and removes nodes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache, partial
from typing import Any

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError, act_on_each, find_each, try_each
from swarm.cli.framework.session import Session
from swarm.cli.framework.verbs import inspect_command
from swarm.cli.node.update import change_node, update
from swarm.cli.output.names import has_label, matches_prefixes, natural_key
from swarm.cli.output.pretty import node_text
from swarm.cli.output.tables import Column, print_list
from swarm.cli.service.tasks import list_tasks, task_flags
from swarm.client import Client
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


node = DockerGroup("node", help="Manage Swarm nodes")


node.add_command(update)


@node.command("ls", aliases=("list",), help="List nodes in the swarm")
@flags.filter_option()
@flags.format_option()
@flags.quiet_option()
@click.pass_obj
def ls(session: Session, filter: tuple[str, ...], format: str | None, quiet: bool) -> None:
    filters = flags.parse_filters(filter, FILTERS)
    filters |= {
        "role": flags.filter_choices(filters, "role", NODE_ROLE.all),
        "membership": flags.filter_choices(filters, "membership", ("accepted", "pending")),
    }
    client = session.client
    nodes = client.nodes.list()
    own_id = client.nodes.get("self").node.id
    chosen = [view for view in nodes if matches_filters(view, filters)]
    chosen.sort(key=lambda view: (natural_key(view.node.description.hostname), view.node.id))
    rows = [_to_row(view, own_id) for view in chosen]
    if not quiet and format in (None, "table"):
        format = _TABLE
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
    found, description = view.node, view.node.description
    if not matches_prefixes(filters, found.id, description.hostname, description.engine.labels):
        return False
    roles = filters.get("role", ())
    if roles and NODE_ROLE.name_of(found.role) not in roles:
        return False
    memberships = filters.get("membership", ())
    if memberships and "accepted" not in memberships:
        return False
    labels = found.spec.annotations.labels
    return all(has_label(labels, text) for text in filters.get("node.label", ()))


def node_json(client: Client, reference: str) -> Json:
    return node_to_json(client.nodes.get(reference), _tls_info(client))


@lru_cache(maxsize=1)
def _tls_info(client: Client) -> Json:
    return tls_info_to_json(client.cluster.get().cluster.root_certificate_pem)


node.add_command(
    inspect_command(
        "node", node_json, node_text, separator="\n", usage="[OPTIONS] self|NODE [NODE...]"
    )
)


@node.command(
    "ps",
    usage="[OPTIONS] [NODE...]",
    help="List tasks running on one or more nodes, defaults to current node",
)
@task_flags
@click.argument("nodes", nargs=-1)
@click.pass_obj
def ps(session: Session, nodes: tuple[str, ...], **options: Any) -> None:
    found, errors = find_each(nodes or ("self",), session.client.nodes.get)
    if found:
        request = api.ListTasksRequest(node_ids=dict.fromkeys(view.node.id for view in found))
        list_tasks(session.client, request, **options)
    if errors:
        raise CliError("\n".join(errors))


@node.command("promote", help="Promote one or more nodes to manager in the swarm")
@click.argument("nodes", metavar="NODE [NODE...]", nargs=-1, required=True)
@click.pass_obj
def promote(session: Session, nodes: tuple[str, ...]) -> None:
    done = "Node {} promoted to a manager in the swarm."
    try_each(nodes, partial(_set_role, session.client, "manager", done))


@node.command("demote", help="Demote one or more nodes from manager in the swarm")
@click.argument("nodes", metavar="NODE [NODE...]", nargs=-1, required=True)
@click.pass_obj
def demote(session: Session, nodes: tuple[str, ...]) -> None:
    done = "Manager {} demoted in the swarm."
    try_each(nodes, partial(_set_role, session.client, "worker", done))


def _set_role(client: Client, role: str, done: str, reference: str) -> None:
    def change(spec: api.NodeSpec) -> None:
        spec.role = NODE_ROLE.value_of(role)

    if client.nodes.get(reference).node.spec.role == NODE_ROLE.value_of(role):
        click.echo(f"Node {reference} is already a {role}.")
    else:
        change_node(client, reference, change)
        click.echo(done.format(reference))


@node.command(
    "rm",
    usage="[OPTIONS] NODE [NODE...]",
    aliases=("remove",),
    help="Remove one or more nodes from the swarm",
)
@flags.docker_bool_option("--force", "-f", help="Force remove a node from the swarm")
@click.argument("nodes", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, nodes: tuple[str, ...], force: bool) -> None:
    act_on_each(nodes, lambda reference: _remove_node(session.client, reference, force))


def _remove_node(client: Client, reference: str, force: bool) -> None:
    if reference == "self":
        reference = client.nodes.get(reference).node.id
    client.nodes.remove(reference, force=force)
