"""Look up, register, tag and remove images."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest, not_found
from swarm.manager.core.store import View
from swarm.manager.core.store.image_names import (
    find_by_name,
    find_revisions,
    is_own,
    without_address,
)
from swarm.manager.core.store.kinds import KIND_BY_TYPE
from swarm.manager.core.store.objects import deletion_of, replacement_of, wrap
from swarm.manager.core.store.tables import revisions_in_use
from swarm.model.calls.rejections import IMAGE_CONFLICT, ErrorKind
from swarm.model.images.manifests import INDEX_TYPES, MANIFEST_TYPE, platforms_of_image
from swarm.model.images.reference import InvalidReference, Reference, is_demo, parse
from swarm.model.limits import BUILD_DIGESTS_MAX, IMAGE_NAMES_MAX
from swarm.model.messages import copy_with
from swarm.model.nodes.runtimes import DEMO_RUNTIME, PROCESS_RUNTIME
from swarm.model.stacks.stacks import STACK_LABEL, stack_of_name
from swarm.model.text import truncate_id

_SHORTEST_ID = 4
_SHA256 = "sha256:"


@dataclass(slots=True)
class Removal:
    """The transaction that removes images, with the summary that is shown to the user."""

    transaction: api.Transaction = field(default_factory=api.Transaction)
    untagged: list[str] = field(default_factory=list[str])
    deleted: list[str] = field(default_factory=list[str])


def normal_name(text: str) -> str:
    """Normalize an image name to NAME:TAG. Raise InvalidRequest if it includes a digest."""
    reference = parse_reference(text)
    if reference.digest:
        raise InvalidRequest(f"'{text}' has a digest. Write NAME[:TAG].")
    return reference.with_default_tag().familiar


def find(view: View, text: str) -> api.Image | None:
    """Find an image by id prefix, digest or name, in that order."""
    by_id = _by_id(view, text)
    if by_id is not None:
        return by_id
    try:
        reference = parse(without_address(view, text))
    except InvalidReference:
        return None
    if reference.digest:
        return view.image(reference.digest)
    return view.get_by_name(api.Image, reference.with_default_tag().familiar)


def resolve(view: View, text: str) -> api.Image:
    """Return the image that the text refers to. Raise InvalidRequest if there is none."""
    found = find(view, text)
    if found is None:
        if not text.startswith(_SHA256):
            parse_reference(text)
        raise not_found("image", text)
    return found


def resolve_locally(
    view: View, text: str, node_id: str, *, only_registry: bool = False
) -> api.ResolvedImage | None:
    """Resolve an image reference from the cluster's own state.

    Return None if a registry must be queried. Return an empty result if there is nothing to
    resolve, because this is the demo image or node `node_id` can't run containers. Raise
    InvalidRequest if the reference is invalid.
    """
    digest = parse_reference(text).digest
    image = view.image(digest) if digest else find_by_name(view, text)
    if image is not None and not (only_registry or _pulled_digest(image, text)):
        return _as_resolved(image)
    if is_own(view, text):
        error = "It has not been pushed to the cluster."
        return api.ResolvedImage(failure=api.RESOLVE_FAILURE_MISSING, error=error)
    node = view.node(node_id)
    runtime = node.description.engine.runtime if node is not None else ""
    runs_processes = runtime in (DEMO_RUNTIME, PROCESS_RUNTIME)
    return api.ResolvedImage() if is_demo(text) or runs_processes else None


def prefer_pulled(view: View, text: str, answer: api.ResolvedImage) -> api.ResolvedImage:
    """Choose between the registry's `answer` for a tag and the copy pulled into the cluster.

    Use the cluster's copy unless the registry has a different digest for the tag. If the registry
    is unreachable, still report the failure, because a service may already run a newer image than
    the cluster's copy.
    """
    image = find_by_name(view, text)
    if image is None or answer.digest not in ("", _pulled_digest(image, text)):
        return answer
    if answer.failure == api.RESOLVE_FAILURE_UNREACHABLE:
        return api.ResolvedImage(failure=answer.failure, error=answer.error, in_cluster=True)
    return _as_resolved(image)


def _pulled_digest(image: api.Image, text: str) -> str:
    """Return the registry's digest if the image was pulled under this name, and otherwise ""."""
    return image.registry_digests.get(parse(text).with_default_tag().familiar, "")


def _as_resolved(image: api.Image) -> api.ResolvedImage:
    return api.ResolvedImage(
        digest=image.id,
        media_type=INDEX_TYPES[0] if image.platforms else MANIFEST_TYPE,
        size_bytes=sum(blob.size_bytes for blob in image.blobs if blob.digest == image.id),
        platforms=platforms_of_image(image),
        in_cluster=True,
    )


def with_stored_login(view: View, query: api.ImageQuery) -> api.ImageQuery:
    """Return the query, with the login of the service or its stack if the query has none."""
    service = view.service_by_name(query.service_name) or api.Service()
    spec = api.ServiceSpec(annotations=view.current_spec(service.id).annotations)
    spec.task.container.image = query.reference
    if not service.id:
        spec.annotations.labels[STACK_LABEL] = stack_of_name(query.service_name)
    stored = view.registry_auth(service.id, spec)
    return copy_with(query, service_name="", registry_auth=query.registry_auth or stored)


def pin_digest(view: View, container: api.ContainerSpec) -> None:
    """Pin the container's image to its digest, so that all nodes run the same image.

    This applies only to images stored in the cluster. For images in an external registry, the
    client resolves the digest before it sends the spec.
    """
    try:
        reference = parse(container.image)
    except InvalidReference:
        return
    image = find_by_name(view, container.image)
    if image is not None:
        container.image = f"{reference.with_default_tag().familiar}@{image.id}"


def check_exists(view: View, service: api.Service, revision: int) -> None:
    """Raise InvalidRequest if the service revision's image was removed from the cluster."""
    row = view.revision_row(service.id, revision)
    if row is None or not row.image_of_swarm:
        return
    name, _, image_id = row.spec.task.container.image.partition("@")
    if view.image(image_id) is None:
        raise FailedPrecondition(
            f"Image {name} of revision {revision} of service {service.name} "
            f"({truncate_id(image_id)}) was removed from the cluster. Load it again, or choose "
            "another with `swarmctl service update --image`."
        )


def register(
    view: View, images: Collection[api.Image], who: str, user_id: str = ""
) -> api.Transaction:
    """Build a transaction to register the images that a node loaded, pulled or built.

    A tag that is already in use is moved to the new image. Raise InvalidRequest for invalid tags,
    which an untrusted archive may contain.
    """
    if sum(len(image.names) for image in images) > IMAGE_NAMES_MAX:
        raise InvalidRequest(f"Images can get at most {IMAGE_NAMES_MAX} names at a time.")
    rows = _Rows(view)
    for image in images:
        names = [normal_name(without_address(view, name)) for name in image.names]
        for name in names:
            rows.free_name(name, image.id)
        row = rows.get_copy(image.id)
        if row is None:
            row = copy_with(image)
            row.names[:] = dict.fromkeys(names)
            row.keeper_node_ids[:] = dict.fromkeys(image.keeper_node_ids)
            row.who, row.user_id = who, user_id
            # A hostile node could otherwise pass its image off as the result of a user's build.
            row.ClearField("build_digests")
        else:
            row.names[:] = dict.fromkeys([*row.names, *names])
            row.registry_digests.update(image.registry_digests)
            row.pulled_at_ns = image.pulled_at_ns or row.pulled_at_ns
        row.is_replaced = False
        rows.stage_row(row)
    return rows.to_transaction(who)


def check_committed(view: View, image: api.Image) -> None:
    """Raise InvalidRequest unless an image that a worker has committed is new to the cluster.

    A commit always has new digests, because it contains the time. With a known digest, a hostile
    worker could pass its image off as another one.
    """
    is_known = (
        view.image(image.id) is not None
        or view.services_using(api.TABLE_IMAGE, image.id)
        or any(row.config_digest == image.config_digest for row in view.images())
    )
    if is_known or not {image.id, image.config_digest} <= {blob.digest for blob in image.blobs}:
        raise FailedPrecondition(
            "The container's node reported an invalid image, so nothing was stored."
        )


def tag(
    view: View, source: str, target: str, who: str, build_digests: Sequence[str] = ()
) -> api.Transaction:
    """Build a transaction that gives image `source` the additional name `target`."""
    name = normal_name(without_address(view, target))
    rows = _Rows(view)
    image_id = resolve(view, source).id
    rows.free_name(name, image_id)
    row = rows.get_copy(image_id)
    assert row is not None, "it was resolved a moment ago"
    row.is_replaced &= name in row.names  # A user names an old image to keep it.
    row.names[:] = dict.fromkeys([*row.names, name])
    digests = list(dict.fromkeys([*row.build_digests, *build_digests]))
    row.build_digests[:] = digests[-BUILD_DIGESTS_MAX:]
    rows.stage_row(row)
    return rows.to_transaction(who)


def remove(view: View, text: str, force: bool, who: str) -> Removal:
    """Untag an image, or delete it if `text` is its id or its only remaining tag.

    Raise InvalidRequest if a service uses the image, or if deleting it requires `force`.
    """
    image = resolve(view, text)
    name = saved_name(view, text)
    if name and len(image.names) > 1:
        row = copy_with(image)
        row.names.remove(name)
        return Removal(objects.replace(row, who), untagged=[name])
    if len(image.names) > 1 and not force:
        raise FailedPrecondition(
            f"{IMAGE_CONFLICT} delete {truncate_id(image.id)} (must be forced) - image is "
            "referenced in multiple repositories",
            kind=ErrorKind.IN_USE,
        )
    if users := view.services_using(api.TABLE_IMAGE, image.id):
        raise FailedPrecondition(
            KIND_BY_TYPE[api.Image].in_use_message(text, users), kind=ErrorKind.IN_USE
        )
    return _delete_images([image], who)


def prune(view: View, every: bool, who: str, among: Collection[str] = ()) -> Removal:
    """Delete unused images that have no name, or all unused images if `every` is set.

    The images of a stack's releases count as used. If `among` is not empty, consider only these
    image ids.
    """
    considered = (image for image in view.images() if not among or image.id in among)
    prunable = (image for image in considered if every or not image.names)
    return _delete_images([image for image in prunable if not is_needed(view, image.id)], who)


def is_needed(view: View, key: str) -> bool:
    return next(revisions_needing(view, key), None) is not None


def revisions_needing(view: View, key: str) -> Iterator[api.ServiceRevision]:
    """Yield the revisions with this `image_key` that a service runs or could roll back to.

    A revision without a digest needs the cluster's image that has its name, with or without the
    registry's address.
    """
    image = view.image(key)
    for known_as in (key, *(image.names if image is not None else ())):
        for row in find_revisions(view, known_as):
            service = view.service(row.service_id)
            in_use = revisions_in_use(api.TABLE_IMAGE, service) if service is not None else ()
            if row.revision in in_use or view.releases_with(row.service_id, row.revision):
                yield row


def saved_name(view: View, text: str) -> str:
    """Return the image's stored tag that `text` names, or "" if `text` is an image id."""
    if _by_id(view, text) is not None:
        return ""
    image = resolve(view, text)
    reference = parse_reference(without_address(view, text))
    name = Reference(reference.domain, reference.path, reference.tag, "")
    familiar = name.familiar if reference.digest else name.with_default_tag().familiar
    return familiar if familiar in image.names else ""


def _delete_images(images: Sequence[api.Image], who: str) -> Removal:
    changes = [deletion_of(api.TABLE_IMAGE, image.id, image.meta.version) for image in images]
    return Removal(
        api.Transaction(who=who, changes=changes),
        untagged=[name for image in images for name in image.names],
        deleted=[image.id for image in images],
    )


def _by_id(view: View, text: str) -> api.Image | None:
    digits = text.removeprefix(_SHA256)
    if len(digits) < _SHORTEST_ID or not set(digits) <= set("0123456789abcdef"):
        return None
    ids: Sequence[str] = view.ids_with_prefix(api.TABLE_IMAGE, _SHA256 + digits)
    if len(ids) == 1:
        return view.image(ids[0])
    by_config = [row for row in view.images() if row.config_digest.startswith(_SHA256 + digits)]
    # Several images can share a config digest. Pushing compresses the layers, so an image that was
    # both loaded and pushed is stored under two manifest digests.
    if len({row.config_digest for row in by_config}) != 1:
        return None
    return max(by_config, key=lambda row: (bool(row.names), row.id))


def parse_reference(text: str) -> Reference:
    try:
        return parse(text)
    except InvalidReference as error:
        raise InvalidRequest(f"invalid image reference: {error}") from None


class _Rows:
    """Collects edits to image rows, so that the transaction changes each row only once."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._changed: dict[str, api.Image] = {}

    def get_copy(self, image_id: str) -> api.Image | None:
        """Return a mutable copy of the image row, including the edits staged so far."""
        if image_id in self._changed:
            return self._changed[image_id]
        row = self._view.image(image_id)
        return copy_with(row) if row is not None else None

    def stage_row(self, row: api.Image) -> None:
        self._changed[row.id] = row

    def free_name(self, name: str, for_id: str) -> None:
        """Remove a name from whichever image has it, so that image `for_id` can take it."""
        holders = [row.id for row in self._changed.values() if name in row.names]
        stored = self._view.get_by_name(api.Image, name)
        if stored is not None and stored.id not in self._changed:
            holders.append(stored.id)
        for image_id in holders:
            row = self.get_copy(image_id)
            if row is not None and image_id != for_id:
                row.names.remove(name)
                self.stage_row(row)

    def to_transaction(self, who: str) -> api.Transaction:
        """Return the edits as a transaction that frees each image name before reusing it."""
        order = TopologicalSorter[str]()
        name_by_move: dict[tuple[str, str], str] = {}
        for row in self._changed.values():
            order.add(row.id)
            for name in row.names:
                holder = self._view.get_by_name(api.Image, name)
                if holder is not None and holder.id != row.id:
                    order.add(row.id, holder.id)
                    name_by_move[holder.id, row.id] = name
        try:
            rows = [self._changed[image_id] for image_id in order.static_order()]
        except CycleError as error:
            from_id, to_id = error.args[1][:2]
            raise FailedPrecondition(
                "Stored images can't swap their names in one step. Run `swarmctl image tag "
                f"{truncate_id(to_id)} {name_by_move[from_id, to_id]}`, and try again."
            ) from None
        changes = (
            api.Change(create=wrap(row)) if stored is None else replacement_of(row)
            for row in rows
            if (stored := self._view.image(row.id)) != row
        )
        return api.Transaction(who=who, changes=changes)
