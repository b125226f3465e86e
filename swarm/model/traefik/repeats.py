"""Let Traefik repeat a GET or HEAD whose task has died before it answered.

Traefik's `retry.status` can't be limited to some methods, and before version 3.7.6 it refuses every
upload of over 2 MB. So each router gets a twin for these two methods, and only the twin repeats.
The twins are never stored. They are derived when the proxy reads the labels, so they can't lack a
password that their router has.
"""

from collections.abc import Iterator, Sequence

from swarm import api
from swarm.model.traefik.labels import ROUTER, UNKNOWN, Definition, read_labels

# deploy/traefik.yml defines this middleware. Without it, the proxy may be one that we don't know.
_MIDDLEWARE = "traefik-retry-get"
_MIDDLEWARE_LABEL = f"traefik.http.middlewares.{_MIDDLEWARE}.retry.status"
# A deployer's names can't contain a tilde.
_SUFFIX = "~get"


def add_repeating_routers(specs: Sequence[api.ServiceSpec]) -> None:
    """Add the twins' labels to the specs of all services, if one of them defines the middleware."""
    if not any(_MIDDLEWARE_LABEL in spec.annotations.labels for spec in specs):
        return
    for spec in specs:
        labels = spec.annotations.labels
        definitions = list(read_labels(labels, spec.annotations.name))
        # Traefik may find a router's option in a label that we can't read.
        if not any(one.kind == UNKNOWN for one in definitions):
            labels.update(label for one in definitions for label in _describe_twin(one))


def _describe_twin(router: Definition) -> Iterator[tuple[str, str]]:
    rule = router.options.get("rule")
    # Traefik reads the priority 0 as "none", and an invalid priority is infinite.
    if router.kind != ROUTER or not rule or not 0 <= router.priority < 1 << 62:
        return
    options = router.options | {
        "rule": f"({rule}) && (Method(`GET`) || Method(`HEAD`))",
        # All twins rise by the same amount, so each request reaches the same service as before.
        "priority": str(router.priority + 1),
        "middlewares": ",".join([*router.list_option("middlewares"), _MIDDLEWARE]),
    }
    for option, value in options.items():
        yield f"traefik.{ROUTER}.{router.name}{_SUFFIX}.{option}", value
