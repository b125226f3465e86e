"""Convert what older releases have stored. No other code knows their shapes.

A node's start gives `convert_row` to the store, and `convert_volume` to the agent. The leader uses
the other functions before it raises the feature level. See docs/design/upgrades.md.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Protocol, TypeVar

from google.protobuf.message import Message

from swarm import api
from swarm.migrations import from_0_5
from swarm.migrations.from_0_4 import domains, routes, rows
from swarm.migrations.from_0_4.keys import fill_keys as convert_volume
from swarm.model.cluster.features import level_of_cluster
from swarm.model.messages import copy_with
from swarm.model.networks.proxy import PROXY_NETWORK, PROXY_SERVICE

__all__ = ["convert_revisions", "convert_row", "convert_volume"]

_LEVEL_OF_0_4 = 4
_Row = TypeVar("_Row", bound=Message)


class Stored(Protocol):
    """The part of the managers' store that a conversion reads."""

    @property
    def store_version(self) -> int: ...
    def cluster(self) -> api.Cluster | None: ...
    def services(self) -> Collection[api.Service]: ...
    def service_by_name(self, name: str) -> api.Service | None: ...
    def current_spec(self, service_id: str) -> api.ServiceSpec: ...
    def spec(self, service_id: str, revision: int) -> api.ServiceSpec | None: ...
    def rows(self, row_type: type[api.ServiceRevision]) -> Collection[api.ServiceRevision]: ...
    def get_by_name(self, row_type: type[api.Network], name: str) -> api.Network | None: ...


def convert_row(row: _Row, stored: Stored) -> _Row | None:
    """Return a row of an older level in today's shape. A second call changes nothing.

    The last release must be able to use the result. Return None if the store must reject it.
    """
    if isinstance(row, api.Channel):
        rows.drop_drill_notices(row := copy_with(row))
    elif isinstance(row, api.ServiceRevision):
        if rows.has_lost_race(row, stored.rows(api.ServiceRevision), stored.store_version):
            return None
        proxy = stored.service_by_name(PROXY_SERVICE) or api.Service()
        is_0_4 = level_of_cluster(stored.cluster()) == _LEVEL_OF_0_4
        is_0_4 |= routes.is_old_proxy(stored.current_spec(proxy.id))
        convert = routes.spell_out if is_0_4 else from_0_5.convert_spec
        row = copy_with(row)
        row.spec.CopyFrom(convert(row.spec))
        rows.drop_encrypted_flags(row.spec.task.networks)
    return row


def convert_revisions(
    revisions: Collection[api.ServiceRevision], service: api.Service | None, stored: Stored
) -> Iterator[api.ServiceRevision]:
    """Yield those revisions of a service that change once all nodes are upgraded.

    Raise ValueError with sentences for the user if the current one can't be converted yet. An
    earlier one then keeps its routers.
    """
    old = [row for row in revisions if routes.list_generated_routers(row.spec)]
    proxy = stored.service_by_name(PROXY_SERVICE) or api.Service()
    # An unfinished update of the add-on may still go back.
    proxies = (stored.spec(proxy.id, one) for one in (proxy.revision, proxy.stable_revision))
    if old and any(map(routes.is_old_proxy, filter(None, proxies))):
        raise ValueError("Its domains need the new add-on. Run `swarmctl cluster upgrade`.")
    if not old or stored.get_by_name(api.Network, PROXY_NETWORK) is None:
        return  # Without the add-on, the routers are for the user's own proxy.
    others = [stored.current_spec(one.id) for one in stored.services()]
    for row in old:
        try:
            spec = domains.convert_domains(row.spec, others)
        except ValueError as error:
            if service and service.revision == row.revision:
                raise ValueError(f"{error} Deploy it again, or rename its routers.") from None
        else:
            (converted := copy_with(row)).spec.CopyFrom(spec)
            yield converted
