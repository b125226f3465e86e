"""A manager acknowledges a task status only if nothing is lost by that."""

import pytest

from swarm import api
from swarm.manager.core.dispatcher.reports import Reports
from swarm.manager.core.store import Draft, Store


@pytest.mark.parametrize(
    ("node_id", "is_behind", "is_kept"),
    [("", True, True), ("", False, False), ("other", True, False)],
)
def test_late_manager_keeps_status_of_unassigned_task(
    node_id: str, is_behind: bool, is_kept: bool
) -> None:
    view = Draft(Store())
    view.create(api.Task(id="t", service_id="s", slot=1, node_id=node_id))
    update = api.TaskStatusUpdate(task_id="t", status=api.TaskStatus(state=api.TASK_STATE_RUNNING))
    reports = Reports("n")
    forwarded = reports.ingest_statuses([update], view, is_behind=is_behind)
    assert (forwarded, reports.acks) == (([update], []) if is_kept else ([], [update]))
