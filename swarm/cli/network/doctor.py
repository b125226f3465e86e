"""The `swarmctl network doctor` command, which diagnoses connectivity between nodes."""

from __future__ import annotations

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import EXIT_ERROR
from swarm.cli.framework.session import Session


@docker_command("doctor", help="Find network faults between nodes, and show how to repair them")
@click.argument("service", metavar="SERVICE", required=False, default="")
@click.pass_obj
def doctor(session: Session, service: str) -> None:
    faults = session.client.networks.diagnose(service)
    for fault in faults:
        click.echo(describe_fault(fault))
    if faults:
        raise click.exceptions.Exit(EXIT_ERROR)
    click.echo("No network faults found.")


def describe_fault(fault: api.NetworkFault) -> str:
    repair = f" Run on {fault.hostname}: {fault.command}" if fault.command else ""
    return f"{fault.hostname}: {fault.problem}{repair}"
