"""The /containers and /exec endpoints, for the containers of the whole cluster.

A standalone container is stored as a service (see `swarm.model.services.containers`). The only
state in this package is the open client connections and the exec instances.
"""

from swarm.gateways.engine_api.containers import (
    attach,
    contents,
    execs,
    lifecycle,
    listing,
    stats,
    update,
)

ROUTES = tuple(
    route
    for part in (listing, lifecycle, attach, execs, contents, stats, update)
    for route in part.ROUTES
)
