"""Convert what version 0.5.0 has stored, at feature level 5.

It left many specs of 0.4.0 as they were, and changed them whenever they were read or restored.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm import api
from swarm.migrations.from_0_4 import routes
from swarm.model.networks.proxy import gather_labels
from swarm.model.networks.routers import list_bypasses


def spelled_out(spec: api.ServiceSpec, others: Iterable[api.ServiceSpec]) -> bool:
    """Return True if Traefik got the service's routes as it did from 0.4.0."""
    has_container_routes = gather_labels(spec) != dict(spec.annotations.labels)
    if has_container_routes or routes.list_generated_routers(spec):
        return True
    return any(map(routes.is_old_proxy, others))


def protect_earlier(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return an earlier revision's spec with its protections. It may be one of 0.4.0."""
    return routes.spell_out(spec) if any(list_bypasses(gather_labels(spec))) else spec
