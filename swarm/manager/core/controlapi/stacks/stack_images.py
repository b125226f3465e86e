"""Find the image that a stack has under a tag, as a Docker host has one under its local tag.

A deployment keeps that image, even if the registry has a newer one. See docs/design/images.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.store import View
from swarm.manager.core.store.image_names import find_by_name
from swarm.model.images.reference import image_key, short_name
from swarm.model.limits import OBJECTS_PER_STACK_MAX
from swarm.model.services.containers import is_container


class StackImages:
    """The images that a stack's services run, or ran until they were removed."""

    def __init__(self, view: View, stack: str) -> None:
        self._view = view
        removed = (one for row in list_datasets(view, stack) for one in row.last_images)
        known = [*removed, *_list_deployed(view, view.services_of_stack(stack))]
        self._image_by_service = {one.service_name: one for one in known}
        pinned = (one for one in self._image_by_service.values() if "@" in one.reference)
        oldest_first = sorted(pinned, key=lambda one: one.since_ns)
        self._image_by_tag = {short_name(one.reference): one for one in oldest_first}

    def add_kept(self, query: api.ImageQuery, answer: api.ResolvedImage) -> None:
        """Add the image that the queried service gets unless its user asks for the newest.

        That is its own image, or else that of another service with the tag. An image that a user
        has pulled since then replaces it.
        """
        tag, kept = short_name(query.reference), self._image_by_service.get(query.service_name)
        if kept is None or short_name(kept.reference) != tag:
            kept = self._image_by_tag.get(tag, api.StackImage())
        stored = self._view.image(image_key(kept.reference))
        digests = _list_digests(stored or api.Image(id=image_key(kept.reference)), tag)
        if pulled := find_by_name(self._view, tag):
            theirs = _list_digests(pulled, tag)
            if digests & theirs or (stored and stored.config_digest == pulled.config_digest):
                digests |= theirs
            elif kept.since_ns <= max(pulled.pulled_at_ns, pulled.meta.created_at_ns):
                kept, digests = api.StackImage(reference=f"{tag}@{pulled.id}"), theirs
        if kept.reference:
            answer.MergeFrom(api.ResolvedImage(kept=kept, kept_digests=sorted(digests)))


def remember_images(view: View, removed: Sequence[api.Service], row: api.Dataset) -> None:
    """Store the images of one stack's services in a copy of the stack's dataset."""
    images = list(_list_deployed(view, removed))
    names = {one.service_name for one in images}
    older = [one for one in row.last_images if one.service_name not in names]
    # The cluster's own images keep their names, until a user removes them.
    pulled = [one for one in images if view.image(image_key(one.reference)) is None]
    row.ClearField("last_images")
    row.last_images.extend([*older, *pulled][-OBJECTS_PER_STACK_MAX:])


def list_datasets(view: View, stack: str) -> list[api.Dataset]:
    return [row for row in rows.of_owner(view, stack) if row.owner.is_stack]


def _list_deployed(view: View, services: Iterable[api.Service]) -> Iterator[api.StackImage]:
    """Yield each service's image, unless it is a one-off container."""
    for service in services:
        spec = view.current_spec(service.id)
        if (image := spec.task.container.image) and not is_container(spec):
            yield api.StackImage(
                service_name=service.name,
                reference=image,
                platforms=spec.task.placement.platforms,
                since_ns=_find_deployment_time(view, service, image),
            )


def _find_deployment_time(view: View, service: api.Service, image: str) -> int:
    """Return the time since which all of the service's revisions have had this image."""
    since_ns = 0
    for number in reversed(view.revisions_of_service(service.id)):
        row = view.revision_row(service.id, number)
        if row is None or row.spec.task.container.image != image:
            break
        since_ns = row.meta.created_at_ns
    return since_ns


def _list_digests(image: api.Image, tag: str) -> set[str]:
    """Return an image's id, and the registry's digest if it was pulled under this tag."""
    return {image.id, image.registry_digests.get(tag, image.id)}
