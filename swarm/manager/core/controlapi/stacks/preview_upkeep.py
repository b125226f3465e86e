"""The changes that other requests cause in previews: lost domains, marked data and freed images."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from swarm import api
from swarm.manager.core.controlapi.data.visible_data import new_revisions
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.networks.preview_domains import find_holders, keep_only
from swarm.manager.core.controlapi.ownership import stack_of_image_name, stack_of_row
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.datasets import rows
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_image, by_stack_label
from swarm.manager.core.store.objects import deletion_of, replacement_of
from swarm.model.messages import copy_with
from swarm.model.networks.domains import wildcard_of
from swarm.model.networks.proxy import list_hosts
from swarm.model.stacks.stacks import project_of


def extend_transaction(view: View, transaction: api.Transaction) -> None:
    """Add the changes in place. Call this after the rights to the transaction have been checked."""
    _reclaim_domains(view, transaction)
    removed = (one.delete for one in transaction.changes if one.delete.table == api.TABLE_SERVICE)
    specs = [view.current_spec(one.id) for one in removed]
    for stack, source in {project_of(one): one.data_from for one in specs if one.data_from}.items():
        _mark_data(view, transaction, stack, source)


def _reclaim_domains(view: View, transaction: api.Transaction) -> None:
    """Take a domain from a preview if its source gets it, so that no preview blocks production."""
    names_by_id: dict[str, set[str]] = {}
    for spec in (row.spec for row in new_revisions(transaction)):
        for name in list_hosts(spec) if project_of(spec) else ():
            for holder in find_holders(view, name):
                if view.current_spec(holder.id).data_from == project_of(spec):
                    names_by_id.setdefault(holder.id, set()).add(name)
    for key, names in sorted(names_by_id.items()):
        spec = copy_with(view.current_spec(key))
        keep_only(spec, (one for one in spec.domains if not _overlaps(one.name, names)))
        part = service.update(view, key, 0, spec, transaction.who)
        transaction.changes.extend(part.changes)
        transaction.preconditions.extend(part.preconditions)


def _overlaps(name: str, others: Collection[str]) -> bool:
    return any(name in (one, wildcard_of(one)) or wildcard_of(name) == one for one in others)


def _mark_data(view: View, transaction: api.Transaction, stack: str, source: str) -> None:
    """Mark the data that a preview has made by itself, which must stay a preview's data."""
    replaced = {one.replace.dataset.id: one.replace.dataset for one in transaction.changes}
    for row in (
        one for one in rows.of_owner(view, stack) if one.owner.is_stack and not one.cloned_from
    ):
        if row.id in replaced:
            replaced[row.id].cloned_from = source
        else:
            transaction.changes.append(replacement_of(copy_with(row, cloned_from=source)))


def release_images(view: View, stack: str, who: str) -> Iterator[api.Change]:
    """Yield the changes that remove a preview's image names, and the images that only it needs."""
    revisions = view.find(api.ServiceRevision, by_stack_label, stack)
    for image in filter(None, map(view.image, sorted({k for r in revisions for k in by_image(r)}))):
        kept = [name for name in image.names if stack_of_image_name(view, name) != stack]
        needing = images.revisions_needing(view, image.id)
        is_shared = any(stack_of_row(view, row) != stack for row in needing)
        # An image without a name is an earlier build, unless somebody else has added it.
        if not (kept or is_shared) and (image.names or image.who == who):
            yield deletion_of(api.TABLE_IMAGE, image.id, image.meta.version)
        elif len(kept) < len(image.names):
            row = copy_with(image)
            row.names[:] = kept
            yield replacement_of(row)
