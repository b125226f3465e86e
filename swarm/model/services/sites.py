"""Judge and describe what a service's sites have answered (docs/design/deployments.md)."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.model.text import join_names
from swarm.model.time.durations import NS_PER_SECOND

# An application may answer with errors until its database accepts clients.
ERRORS_TOLERATED_NS = 15 * NS_PER_SECOND
# A task that has stopped waiting for its domain's port may still begin to listen.
SILENCE_TOLERATED_NS = 60 * NS_PER_SECOND
# The proxy's own 404 looks like an application's. So if a request with this user agent matches no
# route, the proxy answers it with this header (swarm/gateways/certificates/traefik.py).
VISIT_USER_AGENT = "swarm-site-check"
NO_ROUTE_HEADER = "Swarm-No-Route"
# This header tells the proxy's page for an outage from an application's 503.
OUTAGE_HEADER = "Swarm-Outage"
# Every gRPC server answers this call with the HTTP status 200, even if it lacks the method.
GRPC_CHECK_PATH = "/grpc.health.v1.Health/Check"
_FIRST_CLIENT_ERROR, _FIRST_SERVER_ERROR = 400, 500
_PROTECTED = (401, 403)
# A proxy answers with one of these if it can't reach the application.
_OF_PROXY = (502, 503, 504)


@dataclass(frozen=True, slots=True)
class Page:
    host: str
    path: str


@dataclass(frozen=True, slots=True)
class TaskVisit:
    """A request that a task's own node sends to it, without the proxy."""

    node_id: str
    request: api.VisitTaskRequest


@dataclass(frozen=True, slots=True)
class Visit:
    """The first of `node_ids` that can be reached sends `request`.

    If none can, all sites get `error` as their answer. The proxy answers for a protected site
    without asking its program, so `task_visit_by_url` has a second request for it. It also has the
    only request for a domain that a preview has left out.
    """

    service_id: str
    request: api.VisitRequest
    node_ids: Sequence[str]
    error: str
    task_visit_by_url: Mapping[str, TaskVisit] = field(default_factory=dict[str, TaskVisit])

    @property
    def urls(self) -> list[str]:
        return list(dict.fromkeys((*self.request.urls, *self.task_visit_by_url)))

    def answer_with_error(self) -> list[api.SiteAnswer]:
        """Return the answers of the proxy's sites if no node can send `request`."""
        return [api.SiteAnswer(url=url, error=self.error) for url in self.request.urls]

    def select_task_visits(self, of_proxy: Iterable[api.SiteAnswer]) -> dict[str, TaskVisit]:
        """Return the requests for the sites about whose program the proxy has said nothing."""
        known = {one.url for one in of_proxy if one.status not in _PROTECTED}
        return {url: one for url, one in self.task_visit_by_url.items() if url not in known}


def merge_answers(
    of_proxy: Iterable[api.SiteAnswer], of_tasks: Iterable[api.SiteAnswer]
) -> list[api.SiteAnswer]:
    """Return one answer for each site. A working program keeps the status that visitors get."""
    answer_by_url = {one.url: one for one in of_proxy}
    for one in of_tasks:
        if one.url not in answer_by_url or not is_working(one.status):
            answer_by_url[one.url] = one
    return list(answer_by_url.values())


def list_failed(answers: Iterable[api.SiteAnswer]) -> list[api.SiteAnswer]:
    """Return the answers that show a site to be down. A 401, a 404 and a redirect are fine."""
    return [one for one in answers if not is_working(one.status)]


def is_working(status: int) -> bool:
    """Return True if an HTTP status shows a working program. 0 means that none has arrived."""
    return 0 < status < _FIRST_SERVER_ERROR


def is_worse(status: int, before: int) -> bool:
    """Return True if a site that has answered with `before` has lost its page or its protection."""
    if before in _PROTECTED:
        return status not in _PROTECTED
    return not is_working(status) or before < _FIRST_CLIENT_ERROR <= status


def is_silent(answer: api.SiteAnswer) -> bool:
    """Return True if the request probably hasn't reached the application."""
    return not answer.status or answer.status in _OF_PROXY


def tolerated_ns(failure: api.SiteFailure) -> int:
    """Return how long a new release's sites may answer like this before the release has failed."""
    return SILENCE_TOLERATED_NS if all(map(is_silent, failure.answers)) else ERRORS_TOLERATED_NS


def domain_of(url: str) -> str:
    """Return the host of a URL that is visited."""
    return url.removeprefix("https://").partition("/")[0]


def name_site(answer: api.SiteAnswer) -> str:
    """Return the URL that was visited, without a path that the user hasn't chosen."""
    return answer.url.removesuffix(GRPC_CHECK_PATH).removesuffix("/")


def describe_answers(answers: Sequence[api.SiteAnswer]) -> str:
    """Return a text such as "https://shop.example.com answers 500". The first answer decides."""
    first = answers[0]
    alike = (one for one in answers if one.status == first.status)
    urls = list(map(name_site, alike))
    if first.status:
        return f"{join_names(urls)} {'answers' if len(urls) == 1 else 'answer'} {first.status}"
    verb = "doesn't" if len(urls) == 1 else "don't"
    return f"{join_names(urls)} {verb} answer ({first.error})"
