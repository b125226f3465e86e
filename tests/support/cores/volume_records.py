"""Build the state against which a request about data is validated."""

from swarm import api
from swarm.manager.core.store import Draft, View
from swarm.manager.core.volumes.records import get_record, record_id
from swarm.model.messages import copy_with


def record(
    name: str = "data", node: str = "a", writer: str = "g_db", slot: int = 1, **fields
) -> api.VolumeRecord:
    """Return the record of a volume. With an empty `writer`, tasks have only read it."""
    writers = [api.VolumeWriter(service_name=writer, slot=slot)] if writer else []
    fields = {"created": True, "hostname": node, "writers": writers} | fields
    return api.VolumeRecord(id=record_id(name, node), name=name, node_id=node, **fields)


def with_rows(view: View, *rows) -> Draft:
    """Return a view that has these new or changed rows, before the reconciler has seen them."""
    draft = Draft(view)
    for row in rows:
        (draft.replace if row.meta.version else draft.create)(row)
    return draft


def add_rows(cluster, *rows) -> None:
    cluster.propose(lambda draft: [*map(draft.create, rows)])


def change_record(cluster, name: str, node: str = "a", **fields) -> None:
    row = copy_with(get_record(cluster.store, name, node), **fields)
    cluster.propose(lambda draft: draft.replace(row))
