"""`swarmctl system`: groups the `info`, `events`, `serve` and `prune` commands."""

from __future__ import annotations

import click

from swarm.cli.framework.command import DockerGroup, LazyCommand
from swarm.cli.framework.flags import docker_bool_option
from swarm.cli.framework.pruning import confirm_prune, prune_filter, prune_flags


@click.group(
    cls=DockerGroup,
    name="system",
    help="Manage the cluster",
    lazy=(
        LazyCommand(
            "events",
            "swarm.cli.events:events",
            "Get real time events from the server",
            is_group=False,
        ),
        LazyCommand(
            "info",
            "swarm.cli.cluster.system:info",
            "Display system-wide information",
            is_group=False,
        ),
        LazyCommand(
            "serve",
            "swarm.cli.cluster.serve:serve",
            "Let Docker's own client control the cluster",
            is_group=False,
        ),
    ),
    unsupported=("df", "dial-stdio"),
)
def system() -> None:
    pass


@system.command("prune", help="Remove stopped containers and unused images")
@docker_bool_option("--all", "-a", help="Remove all unused images not just dangling ones")
@docker_bool_option("--volumes", help="Prune anonymous volumes")
@prune_flags
@click.pass_context
def prune(
    ctx: click.Context,
    all: bool,  # noqa: A002 - the flag's name
    filter: tuple[str, ...],  # noqa: A002
    force: bool,
    volumes: bool,
) -> None:
    from swarm.cli.container.list import prune as prune_containers
    from swarm.cli.image.group import prune as prune_images
    from swarm.cli.volume.group import PRUNE_FILTERS
    from swarm.cli.volume.group import prune as prune_volumes

    prune_filter(filter)  # validate the filters before anything is removed
    if volumes:
        prune_filter(filter, PRUNE_FILTERS)
    which = "all images that no service uses" if all else "all dangling images"
    which += ", and anonymous volumes of removed services" if volumes else ""
    if force or confirm_prune(f"all stopped containers, and {which}"):
        ctx.invoke(prune_containers, filter=filter, force=True)
        if volumes:
            ctx.invoke(prune_volumes, all=False, filter=filter, force=True)
        ctx.invoke(prune_images, all=all, filter=filter, force=True)
