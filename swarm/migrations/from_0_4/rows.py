"""Convert the rows of 0.4.0 that need no other row. Its labels are in routes.py."""

from __future__ import annotations

from collections.abc import Iterable

from swarm import api
from swarm.model.messages import copy_with


def drop_encrypted_flags(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy without a flag that would make the next deployment replace the tasks."""
    spec = copy_with(spec)
    for reference in spec.task.networks:
        reference.encrypted = False
    return spec


def drop_drill_notices(channel: api.Channel) -> None:
    """Forget the drill's findings, which the channel would otherwise report as resolved."""
    for notice in [one for one in channel.notices if one.problem_id.startswith("drill:")]:
        channel.notices.remove(notice)


def has_lost_race(
    row: api.ServiceRevision, stored: Iterable[api.ServiceRevision], store_version: int
) -> bool:
    """Return True for a revision in the log that the managers of 0.4.0 have rejected.

    They did so if another revision had added one of its routes since it was validated.
    """
    names = set(() if row.meta.version else row.added_proxy_names)
    return bool(names) and any(
        row.checked_at_version < other.meta.version <= store_version
        and not names.isdisjoint(other.added_proxy_names)
        for other in stored
    )
