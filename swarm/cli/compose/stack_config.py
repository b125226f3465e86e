"""The command `swarmctl stack config`. It has its own module, because it needs no cluster."""

from __future__ import annotations

from typing import Any

import click

from swarm.cli.compose.files import file_flags, print_notes, read_given_project
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.session import Session
from swarm.compose.yaml_output import dump


@docker_command(
    "config",
    help="Outputs the final config file, after doing merges and interpolations",
    unsupported=("--skip-interpolation",),
)
@file_flags("--compose-file", "-c")
@click.pass_obj
def config(session: Session, **sources: Any) -> None:
    project = read_given_project(session, sources)
    print_notes(project.notes)
    click.echo(dump(project.tree), nl=False)
