"""The `swarmctl service ls`, `ps` and `inspect` commands."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import CliError, find_each
from swarm.cli.framework.flags import (
    docker_bool_option,
    filter_option,
    format_option,
    inspect_format_option,
    parse_filters,
    quiet_option,
    wants_pretty,
)
from swarm.cli.framework.session import Session
from swarm.cli.output.inspect import print_inspect
from swarm.cli.output.names import display_image, has_label, natural_key
from swarm.cli.output.ports import display_ports
from swarm.cli.output.pretty import service_text
from swarm.cli.output.tables import Column, print_list
from swarm.cli.service.tasks import list_tasks, task_flags
from swarm.model.docker.service import service_to_json
from swarm.model.units import truncate_id

FILTERS = ("id", "label", "mode", "name")
_COLUMNS = (
    Column("ID", "ID", truncate_id),
    Column("Name", "NAME"),
    Column("Mode", "MODE"),
    Column("Replicas", "REPLICAS"),
    Column("Image", "IMAGE"),
    Column("Ports", "PORTS"),
)


@click.command("ls", cls=DockerCommand, aliases=("list",), help="List services")
@filter_option()
@format_option()
@quiet_option()
@click.pass_obj
def ls(session: Session, filter: tuple[str, ...], format: str | None, quiet: bool) -> None:  # noqa: A002
    filters = parse_filters(filter, FILTERS)
    services = session.client.services.list()
    print_services(services, filters, format=format, quiet=quiet)


def print_services(
    services: Iterable[api.ServiceView],
    filters: Mapping[str, Sequence[str]],
    *,
    format: str | None,  # noqa: A002 - the flag's name
    quiet: bool,
) -> None:
    """Print the services that match the filters, sorted by name."""
    chosen = [view for view in services if matches_filters(view, filters)]
    chosen.sort(key=lambda view: natural_key(view.service.name))
    print_list([_service_row(view) for view in chosen], _COLUMNS, format=format, quiet=quiet)
    _warn_of_quarantine(chosen)


def _warn_of_quarantine(services: Iterable[api.ServiceView]) -> None:
    """Print on stderr why services are quarantined. The reason is too long for the table."""
    for view in services:
        if view.service.HasField("quarantine"):
            reason = view.service.quarantine.reason
            click.echo(f"WARNING: service {view.service.name} is {reason}", err=True)


def _service_row(view: api.ServiceView) -> dict[str, object]:
    return {
        "ID": view.service.id,
        "Name": view.service.name,
        "Mode": _mode_name(view),
        "Replicas": _format_replicas(view),
        "Image": display_image(view.spec.task.container.image),
        "Ports": display_ports(view.service.ports),
    }


def _mode_name(view: api.ServiceView) -> str:
    return (view.spec.WhichOneof("mode") or "replicated").removesuffix("_service").replace("_", " ")


def _format_replicas(view: api.ServiceView) -> str:
    text = f"{view.running_tasks}/{view.desired_tasks}"
    if view.service.HasField("quarantine"):
        return f"{text} (quarantine)"
    if view.spec.HasField("replicated_job"):
        total = view.spec.replicated_job.total_completions
        return f"{text} ({view.completed_tasks}/{total} completed)"
    if view.spec.HasField("global_job"):
        total = view.desired_tasks + view.completed_tasks
        return f"{text} ({view.completed_tasks}/{total} completed)"
    maximum = view.spec.task.placement.max_replicas_per_node
    is_replicated = _mode_name(view) == "replicated"
    return f"{text} (max {maximum} per node)" if maximum and is_replicated else text


def matches_filters(view: api.ServiceView, filters: Mapping[str, Sequence[str]]) -> bool:
    """Return True if the service matches all `service ls` filters."""
    ids, names = filters.get("id", ()), filters.get("name", ())
    if ids and not view.service.id.startswith(tuple(ids)):
        return False
    if names and not view.service.name.startswith(tuple(names)):
        return False
    modes = filters.get("mode", ())
    if modes and _mode_name(view).replace(" ", "-") not in modes:
        return False
    labels = view.spec.annotations.labels
    return all(has_label(labels, text) for text in filters.get("label", ()))


@click.command(
    "ps",
    cls=DockerCommand,
    usage="[OPTIONS] SERVICE [SERVICE...]",
    help="List the tasks of one or more services",
)
@task_flags
@click.argument("services", nargs=-1, required=True)
@click.pass_obj
def ps(session: Session, services: tuple[str, ...], **flags: Any) -> None:
    found, errors = _find_services(session, services)
    if found:
        request = api.ListTasksRequest(service_ids=[view.service.id for view in found])
        list_tasks(session.client, request, **flags)
        _warn_of_quarantine(found)
    if errors:
        raise CliError("\n".join(error.removeprefix("Error: ") for error in errors))


@click.command(
    "inspect",
    cls=DockerCommand,
    usage="[OPTIONS] SERVICE [SERVICE...]",
    help="Display detailed information on one or more services",
)
@inspect_format_option()
@docker_bool_option("--pretty", help="Print the information in a human friendly format")
@click.argument("services", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, services: tuple[str, ...], format: str | None, pretty: bool) -> None:  # noqa: A002
    pretty = wants_pretty(pretty, format)
    found, errors = _find_services(session, services)
    objects = [service_to_json(view) for view in found]
    if not pretty:
        print_inspect(objects, errors, format=format)
        return
    now_ns = time.time_ns()
    click.echo("".join(service_text(item, now_ns) for item in objects), nl=False)
    if errors:
        raise CliError("\n".join(errors))


def _find_services(
    session: Session, references: Sequence[str]
) -> tuple[list[api.ServiceView], list[str]]:
    """Return the named services without duplicates, and an error for each unknown name."""

    def get(reference: str) -> api.ServiceView:
        return session.client.services.get(reference)

    found, errors = find_each(references, get)
    return list({view.service.id: view for view in found}.values()), errors
