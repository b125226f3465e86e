"""The reasons in the sentences of release 0.2.0, which had no fields for them."""

import pytest

from swarm import api
from swarm.model import reasons


@pytest.mark.parametrize(
    ("message", "error", "cause"),
    [
        ("starting", "starting container failed: no such file", api.TASK_CAUSE_START),
        ("started", "task: non-zero exit (137): out of memory", api.TASK_CAUSE_OUT_OF_MEMORY),
        ("started", "task: unhealthy container", api.TASK_CAUSE_UNHEALTHY),
        ("started", "task: non-zero exit (1)", api.TASK_CAUSE_OTHER),
    ],
)
def test_failure_from_an_old_agent_has_a_cause(message, error, cause):
    status = api.TaskStatus(state=api.TASK_STATE_FAILED, message=message, err=error)
    assert reasons.cause_of(status) == cause


def test_answers_of_an_old_manager_are_understood():
    (unmet,) = reasons.unmet_of(api.ServiceView(waits_for=["db to be healthy"]))
    assert (unmet.service_name, unmet.condition) == ("db", api.DEPENDENCY_CONDITION_HEALTHY)
    paused = "update paused due to failure or early termination of task web.1: task: exit (3)"
    assert reasons.reason_of(api.UpdateStatus(message=paused)) == "task: exit (3)"
    assert reasons.is_abandoned(api.Volume(status="abandoned, node is down"))


def test_old_image_belongs_to_the_user_with_its_name():
    anna = api.User(id="u1", spec=api.UserSpec(annotations=api.Annotations(name="anna")))
    assert reasons.has_added(anna, api.Image(who="anna for bob"))
    assert not reasons.has_added(anna, api.Image(who="bob for anna"))
