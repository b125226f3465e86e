"""Record which images a later release has replaced. Only these may be lost to a cleanup.

The mark is stored with the image, because a service's history is gone before a disk fills up.
See docs/design/images.md.
"""

from __future__ import annotations

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.store import StoreChange, StoreObject, View
from swarm.manager.core.store.kinds import by_image
from swarm.model.messages import copy_with
from swarm.model.stacks.project_files import stack_of_files_image


def can_return(image: api.Image) -> bool:
    """Return True if a pull or a deployment would bring the image back, with all its names."""
    if not image.names:
        return bool(image.registry_digests)
    return all(one in image.registry_digests or stack_of_files_image(one) for one in image.names)


def is_expendable(image: api.Image) -> bool:
    """Return True if the cluster may delete its last copy, once no rollback needs it."""
    return image.is_replaced or can_return(image)


class ReplacedImages(Controller):
    """Marks an image when its last service moves on to another one.

    If the leader dies in between, the image stays unmarked. It then only takes up space.
    """

    def __init__(self) -> None:
        self._dirty: dict[str, None] = {}
        # Has the images of the last pass, until the next one.
        self._written: set[str] = set()

    def ingest_change(self, change: StoreChange, view: View, _now: float) -> None:
        old, new = change.old, change.new
        if not isinstance(new, api.Service):
            return
        before = old.revision if isinstance(old, api.Service) else 0
        if before != new.revision:
            changed = _find_keys(view, new.id, before) ^ _find_keys(view, new.id, new.revision)
            self._dirty.update({key: None for key in sorted(changed) if view.image(key)})

    def retry_row(self, row: StoreObject, _view: View) -> None:
        if isinstance(row, api.Image) and row.id in self._written:
            self._dirty[row.id] = None

    def next_wakeup(self, ctx: PassContext) -> float | None:
        return ctx.now if self._dirty else None

    def run_pass(self, ctx: PassContext) -> None:
        draft, self._written = ctx.draft, set()
        for image in filter(None, map(draft.image, self._dirty)):
            if (is_replaced := _is_replaced(draft, image)) != image.is_replaced:
                self._written.add(image.id)
                draft.replace(copy_with(image, is_replaced=is_replaced))
        self._dirty.clear()


def _find_keys(view: View, service_id: str, revision: int) -> set[str]:
    row = view.revision_row(service_id, revision)
    return set(by_image(row) if row is not None else ())


def _is_replaced(view: View, image: api.Image) -> bool:
    """Return True if no service has the image now, and one that still exists has had it."""
    has_left = False
    for row in view.find(api.ServiceRevision, by_image, image.id):
        if (service := view.service(row.service_id)) is None:
            continue
        if row.revision == service.revision:
            return False
        # A deployer may run any image, but must not make the images of others expendable.
        has_left |= not row.spec.confined or row.who == image.who
    return has_left
