"""`swarmctl node`: lists nodes. The other subcommands are imported on first use."""

from __future__ import annotations

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup, LazyCommand
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, Columns, print_list
from swarm.client.operations.filters import matcher
from swarm.client.operations.names import natural_key
from swarm.model.docker.enum_names import AVAILABILITY, NODE_STATE, REACHABILITY
from swarm.model.nodes.conditions import conditions_of, describe_condition, list_kinds

node = DockerGroup(
    "node",
    help="Manage Swarm nodes",
    lazy=(
        LazyCommand("add", "machines.setup:add"),
        LazyCommand("demote", "node.roles:demote"),
        LazyCommand("inspect", "node.inspect:inspect"),
        LazyCommand("promote", "node.roles:promote"),
        LazyCommand("ps", "node.ps:ps"),
        LazyCommand("rm", "node.remove:rm", aliases=("remove",)),
        LazyCommand("update", "node.update:update"),
    ),
)


@node.command("ls", aliases=("list",), help="List nodes in the swarm")
@flags.filter_option()
@flags.format_option()
@flags.quiet_option()
@click.pass_obj
def ls(session: Session, filter: tuple[str, ...], format: str | None, quiet: bool) -> None:
    client = session.client
    passes = matcher(client, "node", flags.parse_filters(filter))
    nodes = client.nodes.list()
    own_id = client.nodes.get("self").node.id
    chosen = [view for view in nodes if passes(view)]
    chosen.sort(key=lambda view: (natural_key(view.node.description.hostname), view.node.id))
    columns = _list_columns(own_id, marks_own=not quiet and format in (None, "table"))
    # A healthy cluster's table is the same as Docker's.
    condition = Column[api.NodeView](
        "Condition", "CONDITION", lambda v: ",".join(list_kinds(v.node))
    )
    print_list(chosen, (*columns, condition.hide_if_empty(chosen)), format=format, quiet=quiet)
    for view in chosen:
        name = view.node.description.hostname
        if view.node.HasField("quarantine"):
            click.echo(f"WARNING: node {name} is {view.node.quarantine.reason}", err=True)
        for each in () if quiet or format else conditions_of(view.node):
            click.echo(f"WARNING: node {name} {describe_condition(view.node, each)}", err=True)


def _list_columns(own_id: str, *, marks_own: bool) -> Columns[api.NodeView]:
    def mark_id(node_id: str) -> str:
        return f"{node_id} {'*' if node_id == own_id else ' '}" if marks_own else node_id

    return (
        Column("ID", "ID", lambda v: mark_id(v.node.id)),
        Column("Self", "", lambda v: v.node.id == own_id, default=False),
        Column("Hostname", "HOSTNAME", lambda v: v.node.description.hostname),
        Column("Status", "STATUS", lambda v: NODE_STATE.name_of(v.node.status.state).capitalize()),
        Column(
            "Availability",
            "AVAILABILITY",
            lambda v: AVAILABILITY.name_of(v.node.spec.availability).capitalize(),
        ),
        Column("ManagerStatus", "MANAGER STATUS", _manager_status),
        Column(
            "EngineVersion", "ENGINE VERSION", lambda v: v.node.description.engine.engine_version
        ),
        Column("TLSStatus", "TLS STATUS", lambda _: "Ready", default=False),
    )


def _manager_status(view: api.NodeView) -> str:
    if not view.HasField("manager"):
        return ""
    if view.manager.leader:
        return "Leader"
    if view.manager.learner:
        return "Joining"
    return REACHABILITY.name_of(view.manager.reachability).capitalize()
