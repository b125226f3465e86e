"""Recommends the label that keeps Traefik from sending requests to tasks that have stopped."""

from swarm import api
from swarm.compose.fields import Fields
from swarm.compose.project import Note
from swarm.model.ports import uses_traefik


def recommend_lbswarm(spec: api.ServiceSpec, fields: Fields) -> list[Note]:
    """Return a warning if Traefik would use the tasks' addresses for no reason.

    Sticky sessions need these addresses, and a service in the mode dnsrr has no other.
    """
    labels = {key.lower(): value.lower() for key, value in spec.annotations.labels.items()}
    if (
        not uses_traefik(labels)
        or spec.endpoint.mode == api.ENDPOINT_MODE_DNSRR
        or any(key.endswith(".lbswarm") or ".loadbalancer.sticky" in key for key in labels)
    ):
        return []
    # Traefik 3 ignores a service that mixes the older traefik.docker labels with traefik.swarm.
    provider = "docker" if any(key.startswith("traefik.docker.") for key in labels) else "swarm"
    text = (
        f"lacks the label traefik.{provider}.lbswarm=true. Add it, or some requests through "
        "Traefik will fail during updates."
    )
    return [fields.note("deploy", text)]
