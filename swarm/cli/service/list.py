"""The `swarmctl service ls` command."""

from __future__ import annotations

import time
from collections.abc import Iterable

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.flags import filter_option, format_option, parse_filters, quiet_option
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, Columns, print_list
from swarm.client.operations.filters import matcher
from swarm.client.operations.names import natural_key
from swarm.model.images.reference import display_image
from swarm.model.networks.networks import ingress_ports
from swarm.model.networks.ports import format_ports
from swarm.model.services.modes import is_job, mode_name
from swarm.model.services.schedules import (
    has_times,
    is_run_active,
    is_scheduled,
    last_ended_run,
    state_name,
)
from swarm.model.text import truncate_id
from swarm.model.time.durations import human_duration


@docker_command("ls", aliases=("list",), help="List services")
@filter_option()
@format_option()
@quiet_option()
@click.pass_obj
def ls(session: Session, filter: tuple[str, ...], format: str | None, quiet: bool) -> None:
    passes = matcher(session.client, "service", parse_filters(filter))
    chosen = [view for view in session.client.services.list() if passes(view)]
    print_services(chosen, format=format, quiet=quiet)


def print_services(services: Iterable[api.ServiceView], *, format: str | None, quiet: bool) -> None:
    chosen = sorted(services, key=lambda view: natural_key(view.service.name))
    print_list(chosen, _COLUMNS, format=format, quiet=quiet)
    warn_of_quarantine(chosen)


def warn_of_quarantine(services: Iterable[api.ServiceView]) -> None:
    """Warn about each service that the manager has quarantined, and say why."""
    for view in services:
        if view.service.HasField("quarantine"):
            reason = view.service.quarantine.reason
            click.echo(f"WARNING: service {view.service.name} is {reason}", err=True)


def _format_replicas(view: api.ServiceView) -> str:
    text, detail = f"{view.running_tasks}/{view.desired_tasks}", _describe_replicas(view)
    return f"{text} ({detail})" if detail else text


def _describe_replicas(view: api.ServiceView) -> str:
    if view.service.HasField("quarantine"):
        return "quarantine"
    if view.service.canary.slots:
        return f"{len(view.service.canary.slots)} canary"
    if is_scheduled(view.service):
        return _format_schedule(view.service, time.time_ns())
    if view.completed_tasks or is_job(view.spec):
        return f"{view.completed_tasks}/{_count_completions(view)} completed"
    maximum = view.spec.task.placement.max_replicas_per_node
    return f"max {maximum} per node" if maximum and mode_name(view.spec) == "replicated" else ""


def _count_completions(view: api.ServiceView) -> int:
    """Return how many tasks will have completed in the end."""
    if view.spec.HasField("replicated_job"):
        return view.spec.replicated_job.total_completions
    if view.spec.HasField("global_job"):
        return view.desired_tasks + view.completed_tasks
    return max(view.desired_tasks, view.completed_tasks)


def _format_schedule(service: api.Service, now_ns: int) -> str:
    """Return a text such as "last run succeeded 3 hours ago, next in 21 hours"."""

    def format_span(span_ns: int) -> str:
        return human_duration(max(0, span_ns)).lower()

    schedule, run = service.schedule, last_ended_run(service)
    parts = ["running"] if is_run_active(service) else []
    if run.state:
        parts.append(f"last run {state_name(run)} {format_span(now_ns - run.ended_at_ns)} ago")
    if schedule.HasField("left_out"):
        parts.append("runs were left out")
    if has_times(schedule):
        parts.append(f"next in {format_span(schedule.next_ns - now_ns)}")
    else:
        parts.append("suspended" if schedule.suspended else "manual")
    return ", ".join(parts)


_COLUMNS: Columns[api.ServiceView] = (
    Column("ID", "ID", lambda v: v.service.id, truncate_id),
    Column("Name", "NAME", lambda v: v.service.name),
    Column("Mode", "MODE", lambda v: mode_name(v.spec)),
    Column("Replicas", "REPLICAS", _format_replicas),
    Column("Image", "IMAGE", lambda v: display_image(v.spec.task.container.image)),
    Column("Ports", "PORTS", lambda v: ", ".join(format_ports(ingress_ports(v.service.ports)))),
)
