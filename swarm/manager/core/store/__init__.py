"""The cluster's state: indexed tables, transactions, snapshots and drafts.

`Store` holds the committed state. A `Draft` adds uncommitted changes on top of it. Both implement
the read interface `View`. Never mutate a stored message. Replace it with a changed copy.
"""

from swarm.manager.core.store.capacity import check_capacity
from swarm.manager.core.store.changes import Applied, StoreChange
from swarm.manager.core.store.draft import Draft
from swarm.manager.core.store.ids import Ids, RandomIds
from swarm.manager.core.store.kinds import (
    RowKey,
    StoreObject,
    image_id_of,
    noun_of,
    redacted,
    table_of,
)
from swarm.manager.core.store.objects import (
    UnknownOperation,
    files_of_container,
    is_down,
    precondition,
    revision_id,
    wrap,
)
from swarm.manager.core.store.retention import KEPT_REVISIONS, prunable_revisions
from swarm.manager.core.store.snapshot import FEATURE_LEVEL, StoreImage
from swarm.manager.core.store.store import Restoration, Store
from swarm.manager.core.store.view import View

__all__ = [
    "FEATURE_LEVEL",
    "KEPT_REVISIONS",
    "Applied",
    "Draft",
    "RowKey",
    "Ids",
    "RandomIds",
    "Restoration",
    "Store",
    "StoreChange",
    "StoreImage",
    "StoreObject",
    "UnknownOperation",
    "View",
    "check_capacity",
    "files_of_container",
    "precondition",
    "image_id_of",
    "is_down",
    "noun_of",
    "prunable_revisions",
    "revision_id",
    "table_of",
    "redacted",
    "wrap",
]
