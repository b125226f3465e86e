"""`swarmctl events`: streams cluster events in real time."""

from __future__ import annotations

import sys

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import EXIT_TEMPLATE, CliError
from swarm.cli.framework.flags import STRING, filter_option, parse_filters
from swarm.cli.framework.session import Session
from swarm.cli.output.inspect import parse_template
from swarm.client.operations.filters import matcher, parse_moment
from swarm.client.operations.hidden_values import HIDDEN, is_public_label
from swarm.model.docker.events import event_to_json
from swarm.model.gotemplate import Template, TemplateError, to_json
from swarm.model.time.times import fixed_nano

# The other attributes of a container's or an image's event are its labels.
_OWN_ATTRIBUTES = ("name", "oldName", "image", "exitCode")


@docker_command("events", help="Get real time events from the server")
@filter_option()
@click.option(
    "--format",
    type=STRING,
    help="Format output using a custom template:\n"
    "'json':             Print in JSON format\n"
    "'TEMPLATE':         Print output using the given Go template.",
)
@click.option("--since", type=STRING, help="Show all events created since timestamp")
@click.option("--until", type=STRING, help="Stream events until this timestamp")
@click.pass_obj
def events(
    session: Session,
    filter: tuple[str, ...],
    format: str | None,
    since: str | None,
    until: str | None,
) -> None:
    filters = parse_filters(filter)
    passes = matcher(session.client, "event", filters)
    template = parse_template(format) if format and format != "json" else format or None
    request = api.EventsRequest(
        since_ns=parse_moment("since", since),
        until_ns=parse_moment("until", until),
        kinds=map(str.lower, filters.get("type", ())),
        count_repeats=True,
    )
    for answer in session.client.cluster.events(request):
        if answer.missed:
            click.echo("Warning: some earlier events are no longer stored.", err=True)
        for event in (event for event in answer.events if passes(event)):
            click.echo(_format_event(event) if template is None else _render_event(template, event))
            sys.stdout.flush()


def _format_event(event: api.ClusterEvent) -> str:
    attributes = ", ".join(
        f"{key}={HIDDEN if _is_private(event, key) else value}"
        for key, value in sorted(event.attributes.items())
    )
    shown = f" ({attributes})" if attributes else ""
    return f"{fixed_nano(event.at_ns)} {event.kind} {event.action} {event.id}{shown}"


def _is_private(event: api.ClusterEvent, key: str) -> bool:
    """Return True for a container's label that may hold a password. `--format` shows it."""
    is_label = event.kind in ("container", "image") and key not in _OWN_ATTRIBUTES
    return is_label and not is_public_label(key, event.attributes[key])


def _render_event(template: Template | str, event: api.ClusterEvent) -> str:
    shown = event_to_json(event)
    if isinstance(template, str):
        return to_json(shown)
    # Templates use the field names of Docker's Go struct, which differ from the JSON keys.
    fields = {"Scope": shown["scope"], "Time": shown["time"], "TimeNano": shown["timeNano"]}
    try:
        return template.render(shown, strict=True, absent=fields)
    except TemplateError as error:
        raise CliError(f"template parsing error: {error}", EXIT_TEMPLATE) from error
