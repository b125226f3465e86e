"""The /containers and /exec endpoints, for the containers of the whole cluster.

`swarm.model.containers` says how a container is stored. These modules keep only connections.
"""

from swarm.engine_api.containers import attach, contents, execs, lifecycle, listing, stats

ROUTES = tuple(
    route for part in (listing, lifecycle, attach, execs, contents, stats) for route in part.ROUTES
)
