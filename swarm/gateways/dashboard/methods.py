"""The methods that the page can call. Each one blocks, and yields its results as JSON.

Methods that are named after the control API return its messages in protobuf's JSON form.
"""

from __future__ import annotations

import math
import queue
import secrets
from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from google.protobuf.json_format import MessageToDict, ParseDict

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.errors import OutdatedPlanError
from swarm.client.operations.data.backups import list_newest_first
from swarm.client.operations.data.volumes import list_volumes
from swarm.client.operations.files.copies import find_skipped
from swarm.client.operations.history import author_of, describe_result
from swarm.client.operations.services import services_of
from swarm.client.operations.waiting.health import read_verdict
from swarm.gateways.dashboard.changes import Change, Outcome, plan_change
from swarm.gateways.dashboard.definitions import read_definition, write_definition
from swarm.gateways.dashboard.rows import (
    backup_row,
    coverage_row,
    image_row,
    list_differences,
    loss_row,
    release_row,
    user_row,
    verdict_rows,
    volume_row,
)
from swarm.gateways.dashboard.threads import Question, SharedAnswers
from swarm.gateways.dashboard.transfers import list_transfer_rows
from swarm.model.cluster.users import record_to_json
from swarm.model.docker.json_values import Json
from swarm.model.nodes.usage import USAGE_STEP_S
from swarm.model.time.durations import NS_PER_MS
from swarm.model.transfers import has_ended, kind_name

# The page keeps as many events.
_RECORDS_MAX = 5_000


class Call(NamedTuple):
    """One call of a method. `inputs` holds the page's later messages, and None when they end."""

    client: Client
    # Maps the id of the tab's latest plan to its change. "Apply" sends exactly this change.
    change_by_plan: dict[str, Change]
    shared: SharedAnswers
    request: Json
    inputs: queue.SimpleQueue[Json | None]


def _explain(call: Call) -> Iterator[Json]:
    answer = call.client.cluster.explain(ParseDict(call.request, api.ExplainRequest()))
    yield MessageToDict(answer, always_print_fields_with_no_presence=True)


def _drill(call: Call) -> Iterator[Json]:
    for response in call.client.cluster.drill(api.DrillRequest(lose=[call.request["node"]])):
        yield from map(loss_row, response.losses)


def _follow_events(call: Call) -> Iterator[Json]:
    request = api.EventsRequest(since_ns=int(call.request["sinceNs"]), count_repeats=True)
    yield from map(MessageToDict, call.client.cluster.events(request))


def _follow_audit(call: Call) -> Iterator[Json]:
    user, stack = call.request["user"], call.request["stack"]
    request = api.AuditRequest(user=user, stack=stack, tail=_RECORDS_MAX, follow=True)
    for response in call.client.users.audit(request):
        yield {"records": list(map(record_to_json, response.records))}


def _follow_stats(call: Call) -> Iterator[Json]:
    """Yield the resource usage of the tasks that run on one node when the call starts.

    The page can't choose the tasks, or any visitor could make a manager poll every node.
    """
    views = call.client.tasks.list(node_ids=[call.request["node"]])
    running = [view.task.id for view in views if view.task.status.state == api.TASK_STATE_RUNNING]
    if running:
        yield from map(MessageToDict, call.client.tasks.stats(api.StatsRequest(references=running)))


def _get_usage(call: Call) -> Iterator[Json]:
    """Yield the usage of nodes and services. A gap is null, because JSON has no NaN."""

    def to_json(value: float) -> float | None:
        return value if math.isfinite(value) else None

    request = api.GetUsageRequest(
        node_ids=call.request["nodes"],
        service_ids=call.request["services"],
        history=call.request.get("history", False),
    )
    rows = [
        {
            "id": usage.id,
            "isPartial": usage.is_partial,
            "cpu": list(map(to_json, usage.series.cpu_cores)),
            "memory": list(map(to_json, usage.series.memory_bytes)),
            "disk": list(map(to_json, usage.series.disk_bytes)),
            "cpuMax": to_json(usage.capacity.cpu_cores),
            "memoryMax": to_json(usage.capacity.memory_bytes),
            "diskMax": to_json(usage.capacity.disk_bytes),
        }
        for usage in call.client.cluster.get_usage(request)
    ]
    yield {"usages": rows, "stepMs": USAGE_STEP_S * 1000}


def _follow_logs(call: Call) -> Iterator[Json]:
    request = ParseDict(call.request, api.ServiceLogsRequest())
    request.backlog_first = True
    # If the manager is lost, the call fails. The page then clears its log view and calls again,
    # so that no line is shown twice.
    for answer in call.client.follow(lambda s: s.control.ServiceLogs, request, resume=False):
        lines = [
            (
                line.task_id,
                line.timestamp_ns // NS_PER_MS,
                line.data.decode(errors="replace"),
                f"{line.service_name}.{line.slot or line.node_id}" if line.service_id else "",
            )
            for line in answer.lines
        ]
        warnings = [*answer.warnings, *answer.notices]
        yield {"lines": lines, "warnings": warnings, "isComplete": answer.is_complete}


def _attach(call: Call) -> Iterator[Json]:
    def read_inputs() -> Iterator[api.AttachInput]:
        yield start
        for message in iter(call.inputs.get, None):
            yield ParseDict(message, api.AttachInput())

    start = api.AttachInput(start=ParseDict(call.request, api.AttachStart()))
    yield from map(MessageToDict, call.client.tasks.attach(read_inputs()))


def _list_history(call: Call) -> Iterator[Json]:
    """Yield a service's revisions, newest first, each with its differences from the one before."""
    revisions = call.client.services.history(call.request["reference"]).revisions
    specs = [revision.spec for revision in revisions]
    rows = [
        {
            "revision": revision.revision,
            "createdAt": revision.meta.created_at_ns // NS_PER_MS,
            "author": author_of(revision),
            "differences": list_differences(specs[number - 1], specs[number]) if number else [],
        }
        for number, revision in enumerate(revisions)
    ]
    yield {"revisions": rows[::-1]}


def _list_releases(call: Call) -> Iterator[Json]:
    """Yield a stack's releases, newest first. A stack from Docker's own client has none."""
    try:
        views = call.client.stacks.history(call.request["stack"])
    except NotFoundError:
        views = ()
    yield {"releases": list(map(release_row, reversed(views)))}


def _read_verdict(call: Call) -> Iterator[Json]:
    yield {"lines": verdict_rows(read_verdict(call.client, call.request["stack"]).verdict)}


def _load_definition(call: Call) -> Iterator[Json]:
    stack = call.request["stack"]
    found = read_definition(call.client, stack, call.request.get("release", 0))
    yield {
        "text": write_definition(stack, found.specs),
        "origin": found.origin,
        "isWorking": found.is_working,
        "offered": found.offered,
    }


def _list_transfers(call: Call) -> Iterator[Json]:
    """Yield the running backups and restores, and the results that the managers still have."""
    user = call.client.users.get_caller().user
    yield {"transfers": list_transfer_rows(call.client.transfers.list(), user)}


def _check_result(call: Call) -> Iterator[Json]:
    """Yield the result of an `Outcome`, which is that of its release, stack or service."""
    client, stack, number = call.client, call.request["stack"], call.request["release"]
    if number:
        releases = (view.release for view in client.stacks.history(stack))
        expired = api.ReleaseResult(state=api.RELEASE_STATE_UNFINISHED)
        result = next((one.result for one in releases if one.number == number), expired)
    else:
        subject = {"stack": stack} if stack else {"service": call.request["service"]}
        result = client.cluster.check_health(api.CheckHealthRequest(**subject)).result
    warnings: list[str] = []
    if result.state in (api.RELEASE_STATE_SUCCEEDED, api.RELEASE_STATE_FAILED):
        views = (
            services_of(client, stack) if stack else [client.services.get(call.request["service"])]
        )
        warnings = find_skipped(client, views)
    state = describe_result(api.Release(result=result))
    yield {"state": state, "reason": result.reason, "warnings": warnings}


def _list_volumes(client: Client) -> Json:
    volumes, warnings = list_volumes(client)
    transfers = (view.transfer for view in client.transfers.list())
    kind_by_volume = {
        f"{volume.name}@{transfer.node_id}": kind_name(transfer)
        for transfer in transfers
        if not has_ended(transfer)
        for volume in transfer.volumes
    }
    rows = list(map(volume_row, volumes))
    return {"volumes": rows, "transfers": kind_by_volume, "warnings": warnings}


def _sum_up_coverage(client: Client) -> Json:
    calls = client.backup_targets
    return coverage_row(calls.list_coverage(), has_target=bool(calls.list()))


def _list_backups(call: Call) -> Iterator[Json]:
    """Yield a stack's backups and snapshots. This runs restic, so the page must not poll it."""
    found = call.client.backups.list(call.request["stack"], with_snapshots=True)
    yield {"backups": list(map(backup_row, list_newest_first(found))), "errors": [*found.errors]}


def _list_images(client: Client) -> Json:
    return {"images": list(map(image_row, client.images.list()))}


def _share_answer(question: Question, call: Call) -> Iterator[Json]:
    yield call.shared.get_answer(question)


def _list_users(call: Call) -> Iterator[Json]:
    yield {"users": list(map(user_row, call.client.users.list()))}


def _plan(call: Call) -> Iterator[Json]:
    change, plan_id = plan_change(call.client, call.request), secrets.token_hex(8)
    call.change_by_plan.clear()
    call.change_by_plan[plan_id] = change
    yield change.plan | {"ID": plan_id}


def _apply(call: Call) -> Iterator[Json]:
    change = call.change_by_plan.pop(call.request["plan"], None)
    if change is None:
        raise SwarmError("The plan has expired. Nothing was changed.")
    try:
        outcome = change.apply(call.client)
    except OutdatedPlanError as error:
        # The managers' message names command-line flags, which the page doesn't have.
        raise SwarmError("Somebody else has made a change since you saw the plan.") from error
    yield {"outcome": outcome._asdict()} if isinstance(outcome, Outcome) else {}


METHODS: dict[str, Callable[[Call], Iterator[Json]]] = {
    "Explain": _explain,
    "Events": _follow_events,
    "Audit": _follow_audit,
    "Stats": _follow_stats,
    "Usage": _get_usage,
    "History": _list_history,
    "Releases": _list_releases,
    "Verdict": _read_verdict,
    "Definition": _load_definition,
    "Volumes": partial(_share_answer, _list_volumes),
    "Coverage": partial(_share_answer, _sum_up_coverage),
    "Backups": _list_backups,
    "Transfers": _list_transfers,
    "Images": partial(_share_answer, _list_images),
    "Users": _list_users,
    "ServiceLogs": _follow_logs,
    "Attach": _attach,
    "Drill": _drill,
    "Plan": _plan,
    "Apply": _apply,
    "Result": _check_result,
}
