"""The steps that only an upgrade from 0.4.0 has. swarm/model/from_0_4.py converts the specs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from swarm import api
from swarm.client import Client, SwarmError
from swarm.model import from_0_4
from swarm.model.cluster.features import FEATURE_LEVEL_MIN
from swarm.model.services.updates import is_paused

OUTAGE = (
    "This upgrade interrupts your sites, because nodes with 0.4.0 and newer nodes don't reach each "
    "other's containers. The outage lasts from the first node's restart to the last one's, so "
    "finish it in one run."
)
CHANGES = (
    "After 0.4.0, data waits five minutes for a dead machine, and `docker push` needs the setting "
    "registry-addr. Edit your Compose files before you deploy again: add `:ro` to mounted config "
    "files, and move passwords from Traefik's labels into x-domains."
)


def has_old_node(nodes: Sequence[api.NodeView]) -> bool:
    return any(v.node.description.engine.feature_level == FEATURE_LEVEL_MIN for v in nodes)


def spell_out_labels(client: Client, *_: object) -> None:
    """Store the hand-written labels as the old add-on reads them, before a new one replaces it."""
    views = client.services.list()
    for view in views if from_0_4.has_old_addon(view.spec for view in views) else ():
        if from_0_4.spell_out(view.spec) != view.spec and not from_0_4.has_old_domains(view.spec):
            client.services.edit(view.service.id, lambda it: it.CopyFrom(from_0_4.spell_out(it)))


def list_unconverted(client: Client) -> list[str]:
    """Return the names of the services whose domains are still labels."""
    return sorted(
        v.service.name for v in client.services.list() if from_0_4.has_old_domains(v.spec)
    )


def convert_domains(client: Client, names: Sequence[str]) -> Iterator[str]:
    """Make the managers convert these services, and describe each one that stays unchanged."""
    for name in names:
        if obstacle := _convert_service(client, name):
            yield (
                f"The domains of {name} aren't converted. {obstacle} They keep working, but you "
                "get no message if they go down."
            )


def _convert_service(client: Client, name: str) -> str:
    """Return a sentence with the obstacle, or "" after the conversion."""
    view = client.services.get(name)
    # Saving such a service could replace its tasks.
    if is_paused(view.service) or "@" not in view.spec.task.container.image:
        return "Its update is paused, or its image has no digest. Deploy it again."
    # A save without a conversion would only take the place of the revision for a rollback.
    specs = [one.spec for one in client.services.list()]
    try:
        if from_0_4.convert_domains(view.spec, specs).domains:
            client.services.edit(name, lambda _: None)
    except SwarmError as error:
        return error.message
    if client.services.get(name).spec.domains:
        return ""
    return "That needs the new version on all nodes, the new add-on, and plain routers."
