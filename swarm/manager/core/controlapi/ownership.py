"""Says which stack an object belongs to, and which stacks are a user's own."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from swarm import api
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import StoreObject, View
from swarm.manager.core.store.kinds import (
    KIND_BY_TABLE,
    by_granted_stack,
    by_mounted_volume,
    by_owner_name,
    by_stack_label,
    by_volume_name,
)
from swarm.model.limits import NAME_LENGTH_MAX
from swarm.model.stacks.project_files import stack_of_files_image
from swarm.model.stacks.stacks import (
    owns_stack,
    project_of,
    stack_of,
    stack_of_annotations,
    stack_of_name,
)
from swarm.model.volumes import VOLUME_NAME, is_anonymous_name


class RowChange(NamedTuple):
    """A row before and after a transaction. `old` is None on creation, `new` on deletion."""

    old: StoreObject | None
    new: StoreObject | None


def users_of_stack(view: View, stack: str) -> Iterator[api.User]:
    """Yield the users who have this stack, by its name or by a prefix."""
    prefixes = (f"{stack[:end]}*" for end in range(1, min(len(stack), NAME_LENGTH_MAX) + 1))
    for key in (stack, *prefixes):
        yield from view.find(api.User, by_granted_stack, key)


def find_source(view: View, stack: str) -> str:
    """Return the stack that a preview has its data from, or "" if the stack is no preview."""
    # All of a stack's services have the same source, and a stack may have thousands.
    for _, row in view.find_current(by_stack_label, stack) if stack else ():
        return row.spec.data_from
    datasets = view.find(api.Dataset, by_owner_name, stack)
    return max((row.cloned_from for row in datasets), default="")


def has_stack(view: View, user: api.User, stack: str) -> bool:
    """Return True if the stack is the user's. A preview is only if its source is too."""
    return owns_stack(user, stack) and owns_stack(user, find_source(view, stack) or stack)


def stack_of_service(view: View, service_id: str, revision: int = 0) -> str:
    """Return the stack that a service is in now. If it was removed, `revision` decides.

    So a service that an admin moves to another stack takes along its tasks and its history.
    """
    service = view.service(service_id)
    spec = view.spec(service_id, revision if service is None else service.revision)
    return stack_of_annotations(spec.annotations) if spec is not None else ""


def stack_of_service_name(view: View, name: str) -> str:
    """Return the stack of the service with this name, which may not exist."""
    service = view.service_by_name(name)
    return stack_of_name(name) if service is None else stack_of_service(view, service.id)


def stack_of_volume(view: View, name: str) -> str:
    """Return the stack in a volume's name, or that of a container's unnamed volume.

    A volume that a Compose file calls pgdata belongs to the stack whose services declare it.
    """
    if is_anonymous_name(name):
        datasets = view.find(api.Dataset, by_volume_name, name)
        return _common_stack(stack_of_owner(row.owner) for row in datasets)
    prefix = stack_of_name(name) if VOLUME_NAME.fullmatch(name) else ""
    if prefix and find_known_stack(view, prefix) == prefix:
        return prefix
    declaring = (
        stack_of(mount.volume_labels)
        for _, row in view.find_current(by_mounted_volume, name)
        for mount in row.spec.task.container.mounts
        if mount.source == name
    )
    return _common_stack(filter(None, declaring)) or prefix


def stack_of_owner(owner: api.DatasetOwner) -> str:
    return owner.name if owner.is_stack else stack_of_name(owner.name)


def stack_of_repository(view: View, name: str) -> str:
    """Return the stack whose backups a repository has. A service may have a stack's name."""
    owners = [row.owner for row in view.find(api.Dataset, by_owner_name, name)]
    return _common_stack(map(stack_of_owner, owners)) if owners else stack_of_name(name) or name


def stack_of_image_name(view: View, name: str) -> str:
    """Return the stack of a name such as "shop/web:1", or of Compose's "shop-web:latest".

    The name "shop-old-web" belongs to the stack "shop-old" if that is known, and else to "shop".
    """
    if stack := stack_of_files_image(name):
        return stack
    stack, slash, _ = name.partition("/")
    if slash:
        # A registry's address is no stack, even if a user's prefix such as "shop*" matches it.
        return "" if "." in stack or ":" in stack else stack
    return _find_longest_stack(view, name.partition(":")[0].rpartition("-")[0])


def find_known_stack(view: View, name: str) -> str:
    """Return the longest known stack that is the name, or its part before a "-" or "_", or ""."""
    return _find_longest_stack(view, name.partition("_")[0])


def _find_longest_stack(view: View, text: str) -> str:
    stack = text[:NAME_LENGTH_MAX]
    while stack and not _is_known(view, stack):
        stack = stack.rpartition("-")[0]
    return stack


def _is_known(view: View, stack: str) -> bool:
    # Docker's own client records no releases.
    exists = view.releases_of(stack) or view.services_of_stack(stack)
    return bool(exists) or any(users_of_stack(view, stack))


def stack_of_row(view: View, row: StoreObject) -> str:
    """Return the stack that a row belongs to, or "" if it is only for admins."""
    match row:
        case api.Service():
            return stack_of_service(view, row.id, row.revision)
        case api.Task():
            return stack_of_service(view, row.service_id, row.revision)
        case api.ServiceRevision() if view.service(row.service_id) is not None:
            return stack_of_service(view, row.service_id)
        case api.ServiceRevision() | api.Secret() | api.Config() | api.Network():
            return stack_of_annotations(row.spec.annotations)
        case api.Volume():
            return stack_of_volume(view, row.name)
        case api.Dataset() | api.Transfer():
            return stack_of_owner(row.owner)
        case api.Image():
            return _common_stack(stack_of_image_name(view, name) for name in row.names)
        case api.RegistryLogin() if row.service_id:
            return stack_of_service(view, row.service_id)
        case api.Release() | api.RegistryLogin():
            return row.stack
        case _:
            return ""


def _common_stack(stacks: Iterable[str]) -> str:
    distinct = set(stacks)
    return distinct.pop() if len(distinct) == 1 else ""


def stacks_of_change(view: View, change: RowChange) -> Iterator[str]:
    """Yield the stacks that a change concerns. An image concerns those whose names it changes."""
    for name in changed_image_names(change):
        yield stack_of_image_name(view, name)
    for row in change:
        if isinstance(row, api.ServiceRevision) and row is change.new:
            yield stack_of_annotations(row.spec.annotations)
        elif row is not None and not isinstance(row, api.Image):
            yield stack_of_row(view, row)


def changed_image_names(change: RowChange) -> list[str]:
    """Return the names that an image gains or loses, or that now follow another registry digest."""
    old, new = (
        {*row.names, *row.registry_digests.items()} if isinstance(row, api.Image) else set[str]()
        for row in change
    )
    return sorted({key if isinstance(key, str) else key[0] for key in old ^ new})


def check_no_nested_stack(view: View, user: api.User) -> None:
    """Raise InvalidRequest if the user would get the names of an existing stack, like shop_old."""
    tables = (api.ServiceRevision, api.Secret, api.Config, api.Network) if user.spec.stacks else ()
    for row in (row for row_type in tables for row in view.rows(row_type)):
        stack = _labelled_stack(row)
        if owns_stack(user, outer := stack_of_name(stack)):
            raise FailedPrecondition(
                f"User {user.spec.annotations.name} can't have the stack {outer}, because the "
                f"names in the stack {stack} begin with {outer}_ too. Remove {stack} and its "
                "volumes, or choose another name."
            )


def check_not_nested(view: View, transaction: api.Transaction) -> None:
    """Raise InvalidRequest if a row would be in a stack like shop_old, while a user has shop."""
    for change in transaction.changes:
        wrapped = change.create if change.HasField("create") else change.replace
        kind = wrapped.WhichOneof("kind")
        stack = _labelled_stack(getattr(wrapped, kind)) if kind else ""
        if (outer := stack_of_name(stack)) and (user := next(users_of_stack(view, outer), None)):
            raise FailedPrecondition(
                f"There can't be a stack {stack}, because names that begin with {outer}_ belong to "
                f"user {user.spec.annotations.name}. Choose a name such as "
                f"{stack.replace('_', '-')}."
            )


def _labelled_stack(row: StoreObject) -> str:
    """Return the stack or Compose project that a row's labels name."""
    if isinstance(row, api.ServiceRevision):
        return project_of(row.spec)
    if isinstance(row, api.Secret | api.Config | api.Network):
        return stack_of(row.spec.annotations.labels)
    return ""


def row_changes(view: View, transaction: api.Transaction) -> Iterator[RowChange]:
    """Yield the rows that the transaction would create, replace or delete."""
    for change in transaction.changes:
        if change.HasField("delete"):
            row_type = KIND_BY_TABLE[change.delete.table].row_type
            if (old := view.get(row_type, change.delete.id)) is not None:
                yield RowChange(old, None)
        elif not change.HasField("task_status"):
            wrapped = change.create if change.HasField("create") else change.replace
            new: StoreObject = getattr(wrapped, wrapped.WhichOneof("kind") or "")
            yield RowChange(view.get(type(new), new.id), new)
