"""The cluster's state: indexed tables, transactions, snapshots and drafts.

`Store` holds the committed state. A `Draft` adds uncommitted changes on top of it. Both implement
the read interface `View`. Never mutate a stored message. Replace it with a changed copy.
"""

from swarm.manager.core.store.changes import Applied, StoreChange
from swarm.manager.core.store.draft import Draft
from swarm.manager.core.store.ids import Ids, RandomIds
from swarm.manager.core.store.kinds import RowKey, StoreObject, noun_of, redacted, table_of
from swarm.manager.core.store.objects import files_of_container, is_down, precondition, revision_id
from swarm.manager.core.store.store import Restoration, Store
from swarm.manager.core.store.view import View

__all__ = [
    "Applied",
    "Draft",
    "RowKey",
    "Ids",
    "RandomIds",
    "Restoration",
    "Store",
    "StoreChange",
    "StoreObject",
    "View",
    "files_of_container",
    "precondition",
    "is_down",
    "noun_of",
    "revision_id",
    "table_of",
    "redacted",
]
