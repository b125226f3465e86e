"""`swarmctl node`: lists nodes. The other subcommands are imported on first use."""

from __future__ import annotations

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup, lazy_verb
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, print_list
from swarm.client.operations.filters import matcher
from swarm.client.operations.names import natural_key
from swarm.model.docker.enum_names import AVAILABILITY, NODE_STATE, REACHABILITY
from swarm.model.nodes.conditions import conditions_of, describe_condition, list_kinds

_COLUMNS = (
    Column("ID", "ID"),
    Column("Self", "", default=False),
    Column("Hostname", "HOSTNAME"),
    Column("Status", "STATUS"),
    Column("Availability", "AVAILABILITY"),
    Column("ManagerStatus", "MANAGER STATUS"),
    Column("EngineVersion", "ENGINE VERSION"),
    Column("TLSStatus", "TLS STATUS", default=False),
)


node = DockerGroup(
    "node",
    help="Manage Swarm nodes",
    lazy=(
        lazy_verb("add", "machines.setup:add"),
        lazy_verb("demote", "node.roles:demote"),
        lazy_verb("inspect", "node.inspect:inspect"),
        lazy_verb("promote", "node.roles:promote"),
        lazy_verb("ps", "node.ps:ps"),
        lazy_verb("rm", "node.remove:rm", aliases=("remove",)),
        lazy_verb("update", "node.update:update"),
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
    rows = [_to_row(view, own_id) for view in chosen]
    if not quiet and format in (None, "table"):
        for row in rows:
            row["ID"] = f"{row['ID']} {'*' if row['Self'] else ' '}"
    # A healthy cluster's table is the same as Docker's.
    condition = Column("Condition", "CONDITION", default=any(row["Condition"] for row in rows))
    print_list(rows, (*_COLUMNS, condition), format=format, quiet=quiet)
    for view in chosen:
        name = view.node.description.hostname
        if view.node.HasField("quarantine"):
            click.echo(f"WARNING: node {name} is {view.node.quarantine.reason}", err=True)
        for each in () if quiet or format else conditions_of(view.node):
            click.echo(f"WARNING: node {name} {describe_condition(view.node, each)}", err=True)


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
        "Condition": ",".join(list_kinds(found)),
    }


def _manager_status(view: api.NodeView) -> str:
    if not view.HasField("manager"):
        return ""
    if view.manager.leader:
        return "Leader"
    if view.manager.learner:
        return "Joining"
    return REACHABILITY.name_of(view.manager.reachability).capitalize()
