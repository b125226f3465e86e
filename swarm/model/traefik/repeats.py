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
    # A twin that reached one of these priorities could take requests that need a password.
    priorities_without_twin: set[float] = set()
    for router, spec, is_clear in sorted(_list_routers(specs), key=lambda one: -one[0].priority):
        if is_clear and router.priority + 1 not in priorities_without_twin:
            spec.annotations.labels.update(_describe_twin(router))
        else:
            priorities_without_twin.add(router.priority)


def _list_routers(
    specs: Sequence[api.ServiceSpec],
) -> Iterator[tuple[Definition, api.ServiceSpec, bool]]:
    """Yield each router with its spec, and with True if we know all that its twin needs."""
    for spec in specs:
        definitions = list(read_labels(spec.annotations.labels, spec.annotations.name))
        # Traefik may find a router's option in a label that we can't read.
        is_read = not any(one.kind == UNKNOWN for one in definitions)
        for one in (one for one in definitions if one.kind == ROUTER):
            # Traefik reads the priority 0 as "none", and an invalid priority is infinite.
            has_rank = bool(one.options.get("rule")) and 0 <= one.priority < 1 << 62
            yield one, spec, is_read and has_rank


def _describe_twin(router: Definition) -> Iterator[tuple[str, str]]:
    options = router.options | {
        "rule": f"({router.options['rule']}) && (Method(`GET`) || Method(`HEAD`))",
        # All twins rise by the same amount, so each request reaches the same service as before.
        "priority": str(router.priority + 1),
        "middlewares": ",".join([*router.list_option("middlewares"), _MIDDLEWARE]),
    }
    for option, value in options.items():
        yield f"traefik.{ROUTER}.{router.name}{_SUFFIX}.{option}", value
