"""Convert what older releases have stored. No other code knows their shapes.

A node's start gives `convert_row` to the store, and `convert_volume` and `adopt_log` to the agent.
The leader calls `convert_revisions` before it raises the feature level.
See docs/design/upgrades.md.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Protocol, TypeVar

from google.protobuf.message import Message

from swarm import api
from swarm.migrations import from_0_5
from swarm.migrations.from_0_4 import domains, routes, rows
from swarm.migrations.from_0_4.keys import fill_keys as convert_volume
from swarm.migrations.task_logs import adopt_log
from swarm.model.cluster.features import level_of_cluster
from swarm.model.messages import copy_with
from swarm.model.networks.proxy import PROXY_NETWORK, list_proxy_labels

__all__ = ["adopt_log", "convert_revisions", "convert_row", "convert_volume"]

_LEVEL_OF_0_4 = 4
_Row = TypeVar("_Row", bound=Message)


class Stored(Protocol):
    """The part of the managers' store that a conversion reads."""

    @property
    def store_version(self) -> int: ...
    def cluster(self) -> api.Cluster | None: ...
    def services(self) -> Collection[api.Service]: ...
    def spec(self, service_id: str, revision: int) -> api.ServiceSpec | None: ...
    def rows(self, row_type: type[api.ServiceRevision]) -> Collection[api.ServiceRevision]: ...
    def get_by_name(self, row_type: type[api.Network], name: str) -> api.Network | None: ...


def convert_row(row: _Row, stored: Stored) -> _Row | None:
    """Return a row of an older level in today's shape. A second call changes nothing.

    The last release must be able to use the result, so a spec's task stays as it is. Return None if
    the store must reject the row.
    """
    if isinstance(row, api.Channel):
        rows.drop_drill_notices(row := copy_with(row))
    elif isinstance(row, api.ServiceRevision):
        if rows.has_lost_race(row, stored.rows(api.ServiceRevision), stored.store_version):
            return None
        spec = routes.spell_out(row.spec) if any(list_proxy_labels(row.spec)) else row.spec
        is_0_4 = level_of_cluster(stored.cluster()) == _LEVEL_OF_0_4
        if spec != row.spec and (is_0_4 or from_0_5.spelled_out(row.spec, _list_specs(stored))):
            (row := copy_with(row)).spec.CopyFrom(spec)
    return row


def convert_revisions(
    revisions: Collection[api.ServiceRevision], service: api.Service | None, stored: Stored
) -> Iterator[api.ServiceRevision]:
    """Yield those revisions of a service that change once all nodes are upgraded.

    Raise ValueError with sentences for the user if the current one can't be converted yet. An
    earlier one then keeps its routers.
    """
    has_routers = any(routes.list_generated_routers(row.spec) for row in revisions)
    specs = list(_list_specs(stored)) if has_routers else []
    for proxy in filter(routes.is_old_proxy, specs):
        raise ValueError(
            "Its domains need this version's add-on https in the place of "
            f"{proxy.annotations.name}. Run `swarmctl cluster upgrade`."
        )
    # Without the add-on, the routers are for the user's own proxy.
    has_addon = stored.get_by_name(api.Network, PROXY_NETWORK) is not None
    names = {row.spec.annotations.name for row in revisions}
    used = set(
        domains.list_used_services(one for one in specs if one.annotations.name not in names)
    )
    for row in revisions:
        is_current = service is not None and service.revision == row.revision
        spec = row.spec if is_current else from_0_5.protect_earlier(row.spec)
        spec = routes.move_container_middlewares(rows.drop_encrypted_flags(spec))
        try:
            if has_addon and routes.list_generated_routers(spec):
                spec = domains.convert_domains(spec, used)
        except ValueError as error:
            if is_current:
                raise ValueError(f"{error} Deploy it again, or rename its routers.") from None
        if spec != row.spec:
            (converted := copy_with(row)).spec.CopyFrom(spec)
            yield converted


def _list_specs(stored: Stored) -> Iterator[api.ServiceSpec]:
    """Yield each current or stable spec that has labels for a proxy."""
    for one in stored.services():
        for revision in (one.revision, one.stable_revision):
            if (spec := stored.spec(one.id, revision)) and any(list_proxy_labels(spec)):
                yield spec
