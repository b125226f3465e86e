"""Wait until the managers say that a whole stack or a service works, with its sites."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress

from swarm import api
from swarm.client import Client, NotFoundError
from swarm.client.operations.services import services_of
from swarm.client.operations.waiting.convergence import find_task, quote_log
from swarm.client.operations.waiting.deployment_monitor import DeploymentError
from swarm.model.services.settings import SITE_CHECK
from swarm.model.services.sites import ERRORS_TOLERATED_NS, is_silent, is_worse, list_failed
from swarm.model.services.updates import has_canary
from swarm.model.stacks.stacks import stack_of
from swarm.model.text import blank_unprintable
from swarm.model.time.durations import NS_PER_SECOND

# The answer is usually a moment away. If not, each question costs the sites a request.
_FIRST_PAUSE_S, _PAUSE_MAX_S = 0.02, 1.0
_PORT_ADVICE = (
    "Check that the program listens on the domain's port, and on 0.0.0.0 instead of 127.0.0.1. "
    "If it starts slowly, give it a health check."
)
_LABEL_ADVICE = f"To try another path, add the label {SITE_CHECK.label}=/PATH."


def wait_until_working(
    client: Client,
    request: api.CheckHealthRequest,
    timeout_s: float = math.inf,
    on_waiting: Callable[[str], object] = lambda _: None,
) -> api.CheckHealthResponse:
    """Return the managers' answer as soon as it says that everything works, or is stopped.

    If that takes over a second, `on_waiting` gets each reason. Raise DeploymentError if something
    has failed, or after `timeout_s`. The error names the cause, and ends with the tasks' logs.
    """
    with quote_log(client, request.stack):
        answers = _poll_health(client, request, timeout_s, on_waiting)
        answer = next(one for one in answers if one.result.state != api.RELEASE_STATE_IN_PROGRESS)
        if answer.result.state == api.RELEASE_STATE_FAILED:
            raise _build_error(client, answer, "The deployment has failed")
        return answer


def wait_for_stack(
    client: Client,
    stack: str,
    *,
    timeout_s: float | None = None,
    on_waiting: Callable[[str], object] = lambda _: None,
) -> None:
    """Wait until a stack works after a restart, whichever of its releases serves.

    Its sites are visited now. A stack that is stopped or has no services is no error.
    `wait_until_working` describes the errors and `on_waiting`.
    """
    request, limit_s = api.CheckHealthRequest(stack=stack), timeout_s or math.inf
    # The managers count a site's errors from its first one, which may be older than the restart.
    patient_until = time.monotonic() + min(limit_s, ERRORS_TOLERATED_NS / NS_PER_SECOND)
    with suppress(NotFoundError), quote_log(client, stack):
        for answer in _poll_health(client, request, limit_s, on_waiting):
            if _is_serving(client, stack, answer):
                return
            is_final = not answer.sites or time.monotonic() >= patient_until
            if answer.result.state == api.RELEASE_STATE_FAILED and is_final:
                raise _build_error(client, answer, f"Stack {stack} doesn't work")


def _is_serving(client: Client, stack: str, answer: api.CheckHealthResponse) -> bool:
    """Return True if the stack works or is stopped, even if an update has paused or waits."""
    if answer.result.state in (api.RELEASE_STATE_SUCCEEDED, api.RELEASE_STATE_UNFINISHED):
        return True
    is_open = answer.result.state == api.RELEASE_STATE_IN_PROGRESS
    if list_failed(answer.sites) or (is_open and answer.is_on_trial):
        return False
    if answer.releases:
        return any(view.is_serving for view in answer.releases)
    # Docker's own client records no releases, and a canary would keep the result open forever.
    return is_open and any(has_canary(view.service) for view in services_of(client, stack))


def _poll_health(
    client: Client,
    request: api.CheckHealthRequest,
    timeout_s: float,
    on_waiting: Callable[[str], object],
) -> Iterator[api.CheckHealthResponse]:
    """Yield the managers' answers. Raise DeploymentError after `timeout_s`."""
    deadline, pause_s = time.monotonic() + timeout_s, _FIRST_PAUSE_S
    while True:
        yield (answer := client.cluster.check_health(request))
        if time.monotonic() >= deadline:
            task = find_task(client, answer.problems[0].task_id) if answer.problems else None
            raise DeploymentError(f"Stopped waiting, because {answer.result.reason}.", task)
        if pause_s == _PAUSE_MAX_S:
            on_waiting(answer.result.reason)
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, _PAUSE_MAX_S)


def read_verdict(client: Client, stack: str) -> api.CheckHealthResponse:
    """Return the stack's present state, with a verdict of at least one line."""
    return client.cluster.check_health(api.CheckHealthRequest(stack=stack, with_verdict=True))


def describe_verdict(lines: Sequence[api.VerdictLine]) -> list[str]:
    """Return a text such as "Last backup: never." for each line."""
    return [blank_unprintable(f"{line.topic}: {line.text}") for line in lines]


def format_verdict(lines: Sequence[api.VerdictLine]) -> list[str]:
    """Return the lines for a terminal, where those after the first are indented."""
    texts = describe_verdict(lines)
    return [*texts[:1], *(f"  {text}" for text in texts[1:])]


def list_broken_stacks(client: Client) -> dict[str, str]:
    """Map the name of each stack that doesn't work now to the reason. A stopped one is left out."""
    names = {stack_of(view.spec.annotations.labels) for view in client.services.list()}
    reason_by_name: dict[str, str] = {}
    for name in sorted(names - {""}):
        with suppress(NotFoundError):
            result = client.cluster.check_health(api.CheckHealthRequest(stack=name)).result
            if result.state in (api.RELEASE_STATE_IN_PROGRESS, api.RELEASE_STATE_FAILED):
                reason_by_name[name] = result.reason
    return reason_by_name


def visit_sites(client: Client) -> Iterator[api.SiteAnswer]:
    """Send one request to each site of the cluster, and yield the answers."""
    for view in client.services.list():
        if view.spec.domains:
            request = api.CheckHealthRequest(service=view.service.id)
            with suppress(NotFoundError):
                yield from client.cluster.check_health(request).sites


def wait_for_sites(client: Client, before: Mapping[str, int]) -> list[api.SiteAnswer]:
    """Give these URLs a moment to answer as well as `before`, and return the worse answers."""
    deadline = time.monotonic() + ERRORS_TOLERATED_NS / NS_PER_SECOND
    while True:
        # With many sites, one round can outlast the deadline, and the first site needs its chance.
        is_last = time.monotonic() >= deadline
        known = (one for one in visit_sites(client) if one.url in before)
        failed = [one for one in known if is_worse(one.status, before[one.url])]
        if not failed or is_last:
            return failed
        time.sleep(_PAUSE_MAX_S)


def _build_error(client: Client, answer: api.CheckHealthResponse, failure: str) -> DeploymentError:
    if not answer.problems or answer.problems[0].is_warning:
        return DeploymentError(f"{failure}, because {answer.result.reason}.")
    problem, failed = answer.problems[0], list_failed(answer.sites)
    lines = [problem.text]
    if failed and failed[0].status and is_silent(failed[0]):
        lines.append(_PORT_ADVICE)
    elif failed and failed[0].status and not failed[0].has_ever_answered:
        lines.append(_LABEL_ADVICE)
    return DeploymentError("\n".join(lines), find_task(client, problem.task_id))
