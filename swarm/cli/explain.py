"""`swarmctl explain`: explains scheduling decisions and repeated task failures."""

from __future__ import annotations

from collections.abc import Iterable

import click

from swarm import api
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import failed_times, time_ago, time_left
from swarm.cli.service.plan import replica_name, waiting_lines
from swarm.client import Client
from swarm.client.operations.history import describe_result, describe_role
from swarm.client.operations.logs import read_tail
from swarm.client.operations.services import services_of
from swarm.client.operations.waiting.convergence import find_task
from swarm.client.operations.waiting.health import format_verdict, read_verdict
from swarm.model.cluster.problems import describe_problem, drop_effects
from swarm.model.docker.enum_names import AVAILABILITY, NODE_STATE, TASK_STATE
from swarm.model.nodes.conditions import conditions_of
from swarm.model.quantities import bytes_size, format_cpus
from swarm.model.services.sites import describe_answers
from swarm.model.services.tasks import task_name
from swarm.model.stacks.releases import name_release
from swarm.model.text import truncate_id

_LOG_LINES = 5
# Show the logs of at most this many failing replicas.
_LOGS_MAX = 3


explain = DockerGroup("explain", help="Find out why something doesn't run")


@explain.command("cluster", help="List everything that needs attention")
@click.pass_obj
def cluster(session: Session) -> None:
    problems = drop_effects(next(session.client.cluster.watch_problems()).problems)
    click.echo("\n".join(map(describe_problem, problems)) or "Nothing needs attention.")


@explain.command("stack", help="Show whether a stack works now, and why not")
@click.argument("name", metavar="STACK")
@click.pass_obj
def stack(session: Session, name: str) -> None:
    answer = read_verdict(session.client, name)
    lines = [*format_verdict(answer.verdict), ""]
    lines += [describe_answers([site]) for site in answer.sites]
    for view in reversed(answer.releases):
        words = f"{describe_result(view.release)}, {describe_role(view)}"
        lines.append(f"{name_release(view.release)}: {words}")
    for number, problem in enumerate(answer.problems):
        lines += ["", describe_problem(problem)]
        if problem.task_id and number < _LOGS_MAX:
            lines += _last_lines(session.client, problem.task_id)
        for changed in filter(
            None, (find_task(session.client, k) for k in problem.changed_task_ids)
        ):
            lines += _last_lines(session.client, changed.id, f"the log of {task_name(changed)}")
    # This loads the rules for Compose files, which the other commands of this module don't need.
    from swarm.client.operations.files.copies import find_skipped

    for text in find_skipped(session.client, services_of(session.client, name)):
        lines += ["", text]
    advice = [f"{line.topic}: {line.remedy}" for line in answer.verdict if line.remedy]
    stored = (one for view in answer.releases for one in view.release.advice)
    advice += (": ".join(filter(None, (one.place, one.text))) for one in stored)
    if advice:
        lines += ["", "Advice", *(f"  {text}" for text in advice)]
    click.echo("\n".join(lines).rstrip())


@explain.command("service", help="Show where the tasks of a service run, and why others don't")
@click.argument("reference", metavar="SERVICE")
@click.pass_obj
def service(session: Session, reference: str) -> None:
    answer = session.client.cluster.explain(api.ExplainRequest(service=reference))
    head = f"service {answer.name}: {answer.running} of {answer.wanted} tasks run"
    _show_tasks(session.client, answer, head)


@explain.command("task", help="Show where a task runs, or why it doesn't")
@click.argument("reference", metavar="TASK")
@click.pass_obj
def task(session: Session, reference: str) -> None:
    answer = session.client.cluster.explain(api.ExplainRequest(task=reference))
    _show_tasks(session.client, answer, f"task {answer.name}")


@explain.command(
    "node",
    usage="self|NODE",
    help="Show what runs on a node, and why waiting tasks can't run there",
)
@click.argument("reference", metavar="NODE")
@click.pass_obj
def node(session: Session, reference: str) -> None:
    client = session.client
    if reference == "self":
        reference = client.nodes.get(reference).node.id
    answer = client.cluster.explain(api.ExplainRequest(node=reference))
    found = answer.node.node
    state = NODE_STATE.name_of(found.status.state)
    availability = AVAILABILITY.name_of(found.spec.availability)
    run = f"{answer.running} of {answer.wanted} tasks run"
    lines = [f"node {answer.name}: {state}, {availability}, {run}"]
    lines += [f"  {problem.text}" for problem in answer.problems]
    if answer.note:
        lines.append(f"  {answer.note}")
    drain = answer.node.drain
    lines += [f"  {text}" for text in (*drain.obstacles, drain.advice) if text]
    if found.status.state == api.NODE_STATE_DOWN:
        lines.append("  If its machine is on, run `swarmctl info` and `swarmd check` there.")
    conditions = conditions_of(found)
    if answer.node.refusal not in ("", *(condition.message for condition in conditions)):
        lines.append(f"  gets no new tasks, because it {answer.node.refusal}")
    lines += [f"  {_format_usage(use)}" for use in answer.node.resources]
    if answer.placed:
        lines += ["", "tasks"]
        lines += [f"  {_task_name(placed)}  {placed.reason}" for placed in answer.placed]
    if answer.waiting:
        lines += ["", "can't run here"]
        for group in answer.waiting:
            tasks = "1 task" if group.tasks == 1 else f"{group.tasks} tasks"
            reason = group.refusals[0].reason
            lines.append(f"  {tasks} of {group.service_name}, because this node {reason}")
    click.echo("\n".join(lines))


def _show_tasks(client: Client, answer: api.ExplainResponse, head: str) -> None:
    lines = [head]
    if answer.quarantine:
        lines += ["", f"The service is {answer.quarantine}.", "See the leader's log."]
    if notes := [*(problem.text for problem in answer.problems), *answer.note.splitlines()]:
        lines += ["", *notes]
    if answer.waits_for:
        first = answer.unmet_dependencies[0].service_name
        lines += ["", f"It waits for {' and '.join(answer.waits_for)}."]
        command = f"swarmctl explain service {first}"
        lines.append(f"See whether {first} is slow or has failed with `{command}`.")
    if answer.waiting:
        lines += ["", *waiting_lines(answer.waiting, "")]
        lines.append("It starts as soon as one of these nodes can run it.")
    for number, slot in enumerate(answer.failing):
        lines += ["", *_failure_lines(slot)]
        if number < _LOGS_MAX:
            lines += _last_lines(client, slot.attempts[0].task_id)
    if answer.placed:
        lines.append("")
    for placed in answer.placed:
        state = TASK_STATE.name_of(placed.task.status.state)
        verb = "runs" if state == "running" else f"is {state}"
        if placed.node_down:
            verb = f"was last seen {state}"
        lines.append(f"{_task_name(placed)} {verb} on {placed.hostname}. {placed.reason}")
        lines += [f"    {refused.hostname}: {refused.reason}" for refused in placed.refusals]
    click.echo("\n".join(lines))


def _task_name(placed: api.PlacedTask) -> str:
    return replica_name(placed.task.service_name, placed.task.slot)


def _failure_lines(slot: api.FailingSlot) -> Iterable[str]:
    is_counted = slot.failures > 1 and slot.failing_since_ns
    failed = failed_times(slot.failures, slot.failing_since_ns) if is_counted else "failed"
    yield f"{replica_name(slot.service_name, slot.slot)} {failed}. The last attempts:"
    for attempt in slot.attempts:
        status = attempt.status
        ago = time_ago(status.timestamp_ns).lower()
        reason = status.err or status.message or TASK_STATE.name_of(status.state)
        code = status.container.exit_code if status.container.HasField("exit_code") else None
        shown = "" if code is None or status.has_exited else f", exit code {code}"
        yield f"    {ago} on {attempt.hostname}: {' '.join(reason.split())}{shown}"
    if slot.next_attempt_at_ns:
        yield f"    It restarts in {time_left(slot.next_attempt_at_ns)}."
    else:
        yield f"    {slot.outlook}"
    if slot.first_task_id and slot.failures > 1:
        first = truncate_id(slot.first_task_id)
        yield f"    See the first failure with `swarmctl service logs {first}`."


def _last_lines(client: Client, task_id: str, log: str = "its log") -> list[str]:
    """Return the last lines of a task's log, or the reason why the log is unavailable."""
    texts, warnings = read_tail(client, task_id, _LOG_LINES)
    lines = [f"        {text}" for text in (*texts, *(f"({one})" for one in warnings))]
    return [f"    The last lines of {log}:", *lines] if lines else []


def _format_usage(use: api.ResourceUse) -> str:
    show = {"CPUs": format_cpus, "memory": bytes_size}.get(use.kind, str)
    free = max(0, use.total - use.reserved)
    return f"{use.kind}: {show(use.reserved)} of {show(use.total)} reserved, {show(free)} free"
