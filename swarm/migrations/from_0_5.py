"""Convert what version 0.5.0 has stored, at feature level 5.

It left many specs of 0.4.0 as they were, and changed them whenever they were read or restored.
"""

from __future__ import annotations

from swarm import api
from swarm.migrations.from_0_4 import routes
from swarm.model.messages import copy_with
from swarm.model.networks.routers import gather_labels


def convert_spec(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return the spec with the labels that Traefik got. Other labels reached it unchanged."""
    if routes.list_generated_routers(spec) or gather_labels(spec) != dict(spec.annotations.labels):
        return routes.spell_out(spec)
    if spec.domains:
        routes.drop_container_middlewares(spec := copy_with(spec))
    return spec
