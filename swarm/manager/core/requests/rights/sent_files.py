"""Keeps the images that hold a project's sent files inside their stack.

Anybody can learn the digests of such an image's manifest and configuration, so each use of them
is checked. Its layers need no check, because only these two blobs reveal the layers' digests.
"""

from collections.abc import Iterable, Iterator

from swarm import api
from swarm.manager.core.controlapi import images
from swarm.manager.core.controlapi.ownership import stack_of_row
from swarm.manager.core.requests.rights.refusals import Violation, describe_foreign, refuse
from swarm.manager.core.store import View
from swarm.manager.core.store.image_names import without_address
from swarm.manager.core.store.kinds import by_files_digest, by_image
from swarm.model.images.file_trees import NAME_LABEL
from swarm.model.images.reference import image_key
from swarm.model.stacks.project_files import stack_of_files_image
from swarm.model.stacks.stacks import owns_stack


def is_hidden(view: View, user: api.User, image: api.Image) -> bool:
    """Return True if the image holds the files of another user's stack."""
    if NAME_LABEL not in image.labels or owns_stack(user, _stack_of(image)):
        return False
    # A copy of a stack mounts the original's files.
    mounting = view.find(api.ServiceRevision, by_image, image.id)
    return not any(owns_stack(user, stack_of_row(view, row)) for row in mounting)


def find_hidden(view: View, user: api.User, references: Iterable[str]) -> Iterator[Violation]:
    """Yield a violation for each name, id or digest that leads to another stack's files."""
    for text in references:
        if (image := images.find(view, text)) is not None:
            stack, is_foreign = _stack_of(image), is_hidden(view, user, image)
        else:
            # A node may still have this image, or the stack may send it later.
            stack = stack_of_files_image(image_key(without_address(view, text.partition("@")[0])))
            is_foreign = bool(stack) and not owns_stack(user, stack)
        if is_foreign:
            yield describe_foreign(user, stack, f"read the image {text}")


def check_references(view: View, user: api.User, references: Iterable[str]) -> None:
    """Raise Refused if a name, id or digest leads to another stack's files."""
    for violation in find_hidden(view, user, references):
        raise refuse(user, *violation)


def check_blobs(view: View, user: api.User, digests: Iterable[str]) -> None:
    """Raise Refused if a blob is the manifest or the configuration of another stack's files."""
    found = (row.id for digest in digests for row in view.find(api.Image, by_files_digest, digest))
    check_references(view, user, found)


def _stack_of(image: api.Image) -> str:
    # An image loses its name to the next version, but keeps its label.
    return stack_of_files_image(image.labels.get(NAME_LABEL, ""))
