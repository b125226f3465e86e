"""`swarmctl volume abandon`: start again without the data of a volume that can't be reached."""

from __future__ import annotations

import click

from swarm import api
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.flags import STRING, docker_bool_option
from swarm.cli.framework.session import Session


@click.command(
    cls=DockerCommand,
    name="abandon",
    usage="[OPTIONS] VOLUME",
    help="Let tasks start on another node with an empty volume",
    epilog="The old volume and its data stay on their node. To use them again, add --undo.",
)
@click.option(
    "--node", "nodes", type=STRING, multiple=True, help="Abandon only the volume on this node"
)
@docker_bool_option("--undo", help="Let tasks use the volume again")
@click.argument("name", metavar="VOLUME")
@click.pass_obj
def abandon(session: Session, nodes: tuple[str, ...], undo: bool, name: str) -> None:
    request = api.AbandonVolumeRequest(name=name, nodes=nodes, undo=undo)
    answer = session.client.volumes.abandon(request)
    places = ", ".join(answer.hostnames)
    if undo:
        click.echo(f"Tasks use volume {answer.name} on {places} again.")
    else:
        click.echo(f"Tasks no longer wait for volume {answer.name} on {places}.")
