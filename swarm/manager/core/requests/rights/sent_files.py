"""Keeps a user from reading the images that hold other stacks' sent files.

A node serves each blob that it has by its digest. So the digests of these images are hidden too.
"""

import hashlib
from collections.abc import Iterator

from google.protobuf.message import Message

from swarm import api
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.ownership import stack_of_row
from swarm.manager.core.requests.rights.refusals import refuse
from swarm.manager.core.store import View
from swarm.manager.core.store.image_names import is_own, without_address
from swarm.manager.core.store.kinds import by_files_blob, by_image
from swarm.model.images.file_trees import FIRST_NAME_LABEL
from swarm.model.images.reference import image_key
from swarm.model.stacks.project_files import list_files_images, stack_of_files_image
from swarm.model.stacks.stacks import owns_stack

_REMEDY = "Send your own copy of the files, or ask an admin."


def check_request(view: View, user: api.User, request: Message) -> None:
    """Raise Refused if a call would read another stack's sent files."""
    for reference in _list_read_images(view, request):
        _check_reference(view, user, reference, images.find(view, reference))
    if isinstance(request, api.CheckRegistryAccessRequest):
        holders = view.find(api.Image, by_files_blob, request.blob_digest)
        stacks = [_find_foreign_stack(view, user, image) for image in holders]
        # Two stacks that send the same files can have the same layer.
        if all(stacks):
            _refuse_stack(user, min(stacks, default=""))


def check_container(view: View, user: api.User, container: api.ContainerSpec) -> None:
    """Raise Refused if a container would run or mount another stack's sent files."""
    for reference in (container.image, *list_files_images(container)):
        key = image_key(without_address(view, reference))
        _check_reference(view, user, reference, view.image(key) or view.get_by_name(api.Image, key))


def check_new_image(view: View, user: api.User, image: api.Image) -> None:
    """Raise Refused if an image is or contains the image of another stack's sent files.

    An archive may leave out the blobs that the node has, and an index may list any manifest.
    """
    for blob in image.blobs:
        for holder in view.find(api.Image, by_files_blob, blob.digest):
            if blob.digest in (holder.id, holder.config_digest):
                _refuse_stack(user, _find_foreign_stack(view, user, holder))


def hide_digests(view: View, user: api.User, message: Message) -> None:
    """Remove the digests of other stacks' sent files from a part of an answer, in place."""

    def is_visible(digest: str) -> bool:
        # A node may still have an image that the cluster has removed.
        image = view.image(digest)
        return image is not None and not _find_foreign_stack(view, user, image)

    match message:
        case api.ListImagesResponse():
            for at in reversed(range(len(message.images))):
                if _find_foreign_stack(view, user, message.images[at]):
                    del message.images[at]
        case api.NodeImages():
            message.digests[:] = list(filter(is_visible, message.digests))
        case api.DiskItem(kind=api.DISK_ITEM_KIND_IMAGE) if not is_visible(message.id):
            message.id, message.config_digest = _mask(message.id), _mask(message.config_digest)
        case api.ClusterEvent(kind="image"):
            stack = stack_of_files_image(message.attributes.get(FIRST_NAME_LABEL, ""))
            if stack and not owns_stack(user, stack):
                message.id = _mask(message.id)
                message.ClearField("attributes")
                message.attributes["name"] = message.id
        case _:
            pass


def _list_read_images(view: View, request: Message) -> Iterator[str]:
    match request:
        case api.GetImageRequest() | api.PushImageRequest() | api.RemoveImageRequest():
            yield request.reference
        case api.PullImageRequest() if is_own(view, request.reference):
            yield request.reference
        case api.SaveImageRequest():
            yield from request.references
        case api.TagImageRequest():
            yield request.source
        case api.BuildImageRequest():
            yield from request.settings.bases
        case api.ResolveImagesRequest():
            yield from (query.reference for query in request.queries)
        case _:
            pass


def _check_reference(view: View, user: api.User, reference: str, image: api.Image | None) -> None:
    if image is not None:
        _refuse_stack(user, _find_foreign_stack(view, user, image))
        return
    # The other stack may send these files later.
    stack = stack_of_files_image(image_key(without_address(view, reference.partition("@")[0])))
    _refuse_stack(user, "" if owns_stack(user, stack) else stack)


def _find_foreign_stack(view: View, user: api.User, image: api.Image) -> str:
    """Return the stack that has sent the image's files, or "" if the user may read the image."""
    # An older version has lost its name to the newest, but it keeps this label.
    stack = stack_of_files_image(image.labels.get(FIRST_NAME_LABEL, ""))
    if not stack or owns_stack(user, stack):
        return ""
    # An admin may have given the files to one of the user's stacks, as `backup restore --as` does.
    revisions = view.find(api.ServiceRevision, by_image, image.id)
    return "" if any(owns_stack(user, stack_of_row(view, row)) for row in revisions) else stack


def _refuse_stack(user: api.User, stack: str) -> None:
    if stack:
        raise refuse(user, f"read the sent files of stack {stack}", _REMEDY)


def _mask(digest: str) -> str:
    """Return an id that stands for a digest in each answer, and finds no blob."""
    return f"sha256:{hashlib.sha256(digest.encode()).hexdigest()}" if digest else ""
