"""The output of `--plan`, which previews a change without applying it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import click

from swarm import api
from swarm.cli.framework.errors import print_warnings
from swarm.cli.service.change_flags import shows_values
from swarm.client import Client
from swarm.client.operations.plans import (
    NOUN_BY_TABLE,
    VERB_BY_ACTION,
    Difference,
    action_of,
    diff_specs,
    find_changes,
    is_sent_file,
    kind_of,
    plan_to_json,
)
from swarm.model.docker.service import readable_spec_to_json
from swarm.model.gotemplate import to_json
from swarm.model.services.defaults import with_defaults

EXIT_NOTHING_TO_DO = 0
EXIT_CHANGES = 2
_LINES_MAX = 50


def show_plan(client: Client, changes: Sequence[api.PlannedChange], format: str | None) -> int:
    """Print a preview of the changes and return the exit code."""
    return print_plan(client.cluster.plan(changes), format)


def print_plan(
    answer: api.PlanResponse, format: str | None, *, can_check_index: bool = True
) -> int:
    """Print a plan and return the exit code."""
    if format == "json":
        plan = plan_to_json(answer, shows_values=shows_values())
        has_changes = plan["Changes"]
        click.echo(to_json(plan, indent=4))
    else:
        diffs, has_changes = find_changes(answer, shows_values=shows_values())
        click.echo("\n".join(_plan_lines(answer, diffs)))
        click.echo(_summary_line(answer, has_changes, can_check_index))
        print_warnings(answer.warnings)
    return EXIT_CHANGES if has_changes else EXIT_NOTHING_TO_DO


def change_lines(
    answer: api.PlanResponse, diffs: list[list[Difference]], *, only_updates: bool = False
) -> list[str]:
    """Format a plan's builds and its changes to objects, without its tasks.

    With `only_updates`, leave out the settings of objects that are created or removed.
    """
    lines = [
        f"build image {build.image} of service {build.service}, because {build.reason}"
        for build in answer.builds
    ]
    lines += [
        f"{VERB_BY_ACTION[change.action]} {NOUN_BY_TABLE[change.table]} {change.name}"
        for change in answer.stack_changes
        if not is_sent_file(change)
    ]
    for planned, all_found in zip(answer.objects, diffs, strict=True):
        found = _omit_defaults(all_found) if action_of(planned) == "create" else all_found
        if found:
            lines.append(f"{action_of(planned)} {kind_of(planned)} {planned.name}")
            if action_of(planned) == "update" or not only_updates:
                lines += [f"  {diff}" for diff in found]
        else:
            lines.append(f"{kind_of(planned)} {planned.name}: no changes")
    return lines


def _plan_lines(answer: api.PlanResponse, diffs: list[list[Difference]]) -> list[str]:
    lines = change_lines(answer, diffs)
    if answer.started or answer.stopped or answer.waiting:
        lines += ["", "tasks"]
        lines += _task_lines("+", "start", answer.started, answer.tasks_started)
        lines += _task_lines("-", "stop", answer.stopped, answer.tasks_stopped)
        lines += waiting_lines(answer.waiting, "  ! ")
    return [*lines, "", *answer.notes]


def _omit_defaults(found: list[Difference]) -> list[Difference]:
    """Filter default values out of a new service's diff."""
    empty = api.ServiceSpec()
    empty.task.container.init = False
    by_default = diff_specs({}, readable_spec_to_json(with_defaults(empty)))
    return [difference for difference in found if difference not in by_default]


def _task_lines(sign: str, verb: str, tasks: Sequence[api.PlannedTask], total: int) -> list[str]:
    names = [replica_name(task.service_name, task.slot) for task in tasks[:_LINES_MAX]]
    width = max(map(len, names), default=0)
    lines = [
        f"  {sign} {name:{width}}  {verb}s on {task.hostname}"
        for name, task in zip(names, tasks, strict=False)
    ]
    if total > len(lines):
        lines.append(f"  {sign} {total - len(lines)} more {verb} (--format json lists them)")
    return lines


def waiting_lines(groups: Iterable[api.WaitingTasks], margin: str) -> list[str]:
    """Format the tasks that can't be scheduled, with each node's reason for rejecting them."""
    lines: list[str] = []
    for group in groups:
        shown = ", ".join(replica_name(group.service_name, slot) for slot in group.slots[:5])
        more = group.tasks - min(len(group.slots), 5)
        suffix = f" and {more} more" if more else ""
        fits = "fits" if group.tasks == 1 else "fit"
        if group.tasks:
            lines.append(f"{margin}{shown}{suffix} {fits} on no node")
        else:
            lines.append(f"{margin}{group.service_name} has no task on these nodes:")
        indent = " " * (len(margin) + 4)
        lines += [f"{indent}{r.hostname}: {r.reason}" for r in group.refusals]
        if not group.refusals and not group.advice:
            lines.append(f"{indent}the cluster has no nodes that could run it")
        if group.advice:
            lines.append(f"{indent}{group.advice}")
    return lines


def replica_name(service: str, slot: int) -> str:
    """Return a name such as "web.2". A global service's tasks have no number."""
    return f"{service}.{slot}" if slot else service


def _summary_line(answer: api.PlanResponse, has_changes: bool, can_check_index: bool) -> str:
    if not has_changes:
        return f"Nothing to do (index {answer.index})."
    waiting = sum(group.tasks for group in answer.waiting)
    parts = [f"{len(answer.builds)} to build"] if answer.builds else []
    parts += [f"{answer.tasks_started} to start", f"{answer.tasks_stopped} to stop"]
    parts += [f"{waiting} without a node"] if waiting else []
    cut = " The plan was too long to compute, so this is only its beginning."
    summary = f"Plan: {', '.join(parts)}. Nothing was changed.{(cut if answer.cut_off else '')}"
    if not can_check_index:
        return summary
    return f"{summary}\nTo do exactly this, add --check-index {answer.index}"
