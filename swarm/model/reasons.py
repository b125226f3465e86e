"""Read the fields that say why something happened, also from rows and nodes of release 0.2.0.

That release kept these reasons only in sentences. Other code must not decide by such a sentence.
"""

import re
from collections.abc import Sequence

from swarm import api

WORDS_BY_CONDITION = {
    api.DEPENDENCY_CONDITION_STARTED: "to run",
    api.DEPENDENCY_CONDITION_HEALTHY: "to be healthy",
    api.DEPENDENCY_CONDITION_COMPLETED: "to complete",
}


def cause_of(status: api.TaskStatus) -> api.TaskCause.ValueType:
    """Return why a task has failed or was rejected. The cause of any other task is UNSPECIFIED."""
    if status.cause or status.state not in (api.TASK_STATE_FAILED, api.TASK_STATE_REJECTED):
        return status.cause
    if status.message == "starting":
        return api.TASK_CAUSE_START
    if status.state == api.TASK_STATE_REJECTED:
        is_image = re.search(r"(^|\s)(image|registry)\b", status.err, re.IGNORECASE)
        return api.TASK_CAUSE_IMAGE if is_image else api.TASK_CAUSE_OTHER
    if status.err.endswith("out of memory"):
        return api.TASK_CAUSE_OUT_OF_MEMORY
    return api.TASK_CAUSE_UNHEALTHY if "unhealthy container" in status.err else api.TASK_CAUSE_OTHER


def unmet_of(answer: api.ServiceView | api.ExplainResponse) -> Sequence[api.ServiceDependency]:
    """Return the dependencies that a service still waits for."""
    return answer.unmet_dependencies or [
        api.ServiceDependency(service_name=text.partition(" ")[0], condition=condition)
        for text in answer.waits_for
        for condition, words in WORDS_BY_CONDITION.items()
        if text.endswith(words)
    ]


def reason_of(update: api.UpdateStatus) -> str:
    """Return why an update has paused or was rolled back, without a full stop."""
    preamble = r".*? due to failure or early termination of task \S+: "
    return (update.reason or re.sub(preamble, "", update.message, count=1)).rstrip(".")


def is_abandoned(volume: api.Volume) -> bool:
    return volume.is_abandoned or volume.status.startswith("abandoned")


def has_added(user: api.User, image: api.Image) -> bool:
    if image.HasField("user_id"):
        return image.user_id == user.id
    return image.who.partition(" ")[0] == user.spec.annotations.name
