"""The `swarmctl service ls`, `ps` and `inspect` commands."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import CliError, find_each
from swarm.cli.framework.flags import filter_option, format_option, parse_filters, quiet_option
from swarm.cli.framework.session import Session
from swarm.cli.framework.verbs import inspect_command
from swarm.cli.output.names import display_image, matches_prefixes, natural_key
from swarm.cli.output.pretty import service_text
from swarm.cli.output.tables import Column, print_list
from swarm.cli.service.tasks import list_tasks, task_flags
from swarm.client import Client
from swarm.model.docker.enum_names import PROTOCOL
from swarm.model.docker.json_values import Json
from swarm.model.docker.service import readable_spec_to_json, service_to_json
from swarm.model.networks import format_host_port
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
def ls(session: Session, filter: tuple[str, ...], format: str | None, quiet: bool) -> None:
    filters = parse_filters(filter, FILTERS)
    services = session.client.services.list()
    print_services(services, filters, format=format, quiet=quiet)


def print_services(
    services: Iterable[api.ServiceView],
    filters: Mapping[str, Sequence[str]],
    *,
    format: str | None,
    quiet: bool,
) -> None:
    """Print the services that match the filters, sorted by name."""
    chosen = [view for view in services if matches_filters(view, filters)]
    chosen.sort(key=lambda view: natural_key(view.service.name))
    print_list([_service_row(view) for view in chosen], _COLUMNS, format=format, quiet=quiet)
    _warn_of_quarantine(chosen)


def _warn_of_quarantine(services: Iterable[api.ServiceView]) -> None:
    """Warn about each service that the manager has quarantined, and say why."""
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
    modes = filters.get("mode", ())
    if modes and _mode_name(view).replace(" ", "-") not in modes:
        return False
    labels = view.spec.annotations.labels
    return matches_prefixes(filters, view.service.id, view.service.name, labels)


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
    found, errors = find_each(services, session.client.services.get)
    found = list({view.service.id: view for view in found}.values())
    if found:
        request = api.ListTasksRequest(service_ids=[view.service.id for view in found])
        list_tasks(session.client, request, **flags)
        _warn_of_quarantine(found)
    if errors:
        raise CliError("\n".join(error.removeprefix("Error: ") for error in errors))


def _get_readable_json(client: Client, reference: str) -> Json:
    view = client.services.get(reference)
    shown = service_to_json(view)
    shown["Spec"] |= readable_spec_to_json(view.spec)
    return shown


inspect = inspect_command(
    "service",
    lambda client, name: service_to_json(client.services.get(name)),
    lambda service: service_text(service, time.time_ns()),
    get_pretty_json=_get_readable_json,
)


def display_ports(ports: Iterable[api.PortConfig]) -> str:
    """Format ingress ports, such as "*:8081-8083->81-83/tcp, *:53->53/udp".

    Consecutive published ports collapse into a range if their target ports are consecutive or
    identical.
    """
    ingress = [port for port in ports if port.publish_mode == api.PUBLISH_MODE_INGRESS]
    ingress.sort(key=lambda port: (port.protocol, port.host_ip, port.published_port))
    runs: list[list[api.PortConfig]] = []
    for port in ingress:
        if runs and _extends_run(runs[-1], port):
            runs[-1].append(port)
        else:
            runs.append([port])
    return ", ".join(_format_run(run) for run in runs)


def _extends_run(run: list[api.PortConfig], port: api.PortConfig) -> bool:
    first, last = run[0], run[-1]
    if (port.protocol, port.host_ip) != (last.protocol, last.host_ip):
        return False
    if port.published_port != last.published_port + 1:
        return False
    step = port.target_port - last.target_port
    if len(run) == 1:
        return step in (0, 1)
    return step == (0 if first.target_port == last.target_port else 1)


def _format_run(run: list[api.PortConfig]) -> str:
    published = _format_range(run[0].published_port, run[-1].published_port)
    target = _format_range(run[0].target_port, run[-1].target_port)
    source = format_host_port(run[0].host_ip or "*", published)
    return f"{source}->{target}/{PROTOCOL.name_of(run[0].protocol)}"


def _format_range(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"
