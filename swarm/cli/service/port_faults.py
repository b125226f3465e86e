"""Warnings about published ports that a node can't open."""

from collections.abc import Iterable

import click


def warn_of_port_faults(name: str, faults: Iterable[str]) -> None:
    """Print a warning for each node that can't listen on one of the service's published ports."""
    for fault in faults:
        click.echo(
            f"WARNING: service {name}: {fault}. Stop that program, or publish another port.",
            err=True,
        )
