"""Return a stack to an earlier release together with its data (docs/design/snapshots.md)."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.data.backups import require_snapshots
from swarm.client.operations.data.transfer_previews import list_warnings
from swarm.client.operations.data.transfers import check_succeeded, wait_for_transfers
from swarm.model.messages import copy_with
from swarm.model.time.durations import human_duration
from swarm.model.time.times import format_local_time
from swarm.model.volumes import short_volume_name


class DataRollbackPlan(NamedTuple):
    """The result of a dry run. Send `request` to make the rollback that the user has seen."""

    request: api.RollbackStackRequest
    # They say what returns and which writes are given up. Without any, nothing is left to do.
    lines: list[str]
    notes: list[str]
    warnings: list[str]


def plan_data_rollback(client: Client, request: api.RollbackStackRequest) -> DataRollbackPlan:
    """Ask the managers what the rollback would do with data. Raise SwarmError if they refuse."""
    # An older manager would ignore `dry_run`, and roll the code back.
    require_snapshots(client)
    request = copy_with(request, with_data=True)
    answer = client.stacks.rollback(copy_with(request, dry_run=True))
    warnings = [*answer.warnings, *list_warnings(answer.transfers)]
    if not answer.transfers:
        return DataRollbackPlan(request, [], list(answer.notes), warnings)
    # Another release may succeed while the user reads the plan, and become the default.
    request.to = answer.rollback_to
    lines = list(_describe_plan(request.name, answer))
    return DataRollbackPlan(request, lines, list(answer.notes), warnings)


def wait_for_data_rollback(
    client: Client,
    answer: api.RollbackStackResponse,
    on_progress: Callable[[Sequence[api.TransferView]], object] = lambda _: None,
) -> None:
    """Wait until the code and the data have returned. The services may not run yet.

    `answer` is that of the rollback's request. Raise SwarmError if the rollback has failed.
    """
    ended = wait_for_transfers(client, answer.transfers, on_progress)
    try:
        check_succeeded(ended)
    except SwarmError as error:
        raise SwarmError(f"{error.message}\nNeither the code nor the data has changed.") from None


def describe_undo(answer: api.RollbackStackResponse) -> str:
    """Say how to return to the release and the data that a rollback with data replaces."""
    number, stack = answer.release.number, answer.release.stack
    command = f"swarmctl stack rollback --with-data --to {number} {stack}"
    return f"The data of release {number} is kept. To undo the rollback, run `{command}`."


def _describe_plan(stack: str, answer: api.RollbackStackResponse) -> Iterator[str]:
    yield f"Return stack {stack} to release {answer.rollback_to}, with its data."
    for view in answer.transfers:
        at_ns = view.transfer.backup.taken_at_ns
        age = human_duration(time.time_ns() - at_ns).lower()
        names = ", ".join(short_volume_name(one.name) for one in view.transfer.volumes)
        yield f"You give up all writes since {format_local_time(at_ns)} ({age} ago) to: {names}"
    services = (one for one in answer.changes if one.table == api.TABLE_SERVICE)
    if changed := [one.name for one in services if one.action != api.STACK_ACTION_UNCHANGED]:
        yield f"These services change: {', '.join(changed)}"
    yield "The whole stack stops for a moment. The present data is kept, so you can undo this."
