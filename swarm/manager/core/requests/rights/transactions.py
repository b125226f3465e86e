"""Checks a finished transaction against the rights of the user who asked for it."""

import re
from collections.abc import Mapping

from swarm import api
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.ownership import (
    RowChange,
    changed_image_names,
    check_not_nested,
    find_known_stack,
    row_changes,
    stack_of_image_name,
    stack_of_owner,
    stack_of_row,
    stack_of_service,
    stack_of_service_name,
    stack_of_volume,
)
from swarm.manager.core.controlapi.secrets.stack_versions import versions_by_name
from swarm.manager.core.datasets import rows
from swarm.manager.core.requests.rights import sent_files
from swarm.manager.core.requests.rights.callers import is_admin
from swarm.manager.core.requests.rights.domains import find_domain_violations
from swarm.manager.core.requests.rights.refusals import (
    ask_for,
    example_stack,
    refuse,
    refuse_name,
    require_stack,
)
from swarm.manager.core.requests.rights.specs import Subject, find_violation
from swarm.manager.core.scheduler.destinations import dataset_of
from swarm.manager.core.store import StoreObject, View, noun_of, revision_id, table_of
from swarm.manager.core.store.image_names import without_address
from swarm.manager.core.store.kinds import by_image
from swarm.manager.core.store.objects import replacement_of
from swarm.model.images.reference import image_key
from swarm.model.messages import copy_with
from swarm.model.networks.proxy import ADDON_NETWORKS
from swarm.model.services.settings import SNAPSHOT_AFTER, SNAPSHOT_BEFORE
from swarm.model.services.tasks import is_terminal
from swarm.model.stacks.stacks import (
    VERSION_OF_LABEL,
    owns_stack,
    stack_of_annotations,
    stack_of_name,
)
from swarm.model.text import truncate_id
from swarm.model.transfers import ARCHIVE_SOURCE, is_move
from swarm.model.volumes import describe_owner, describe_volume, is_anonymous_name, is_folder

_NamedSpec = api.ServiceSpec | api.SecretSpec | api.ConfigSpec | api.NetworkSpec


def check_transaction(view: View, user: api.User, transaction: api.Transaction) -> None:
    """Raise Refused unless the user may make all of these changes.

    The specs that a deployer without host access writes are marked as confined, in place.
    """
    if is_admin(user):
        check_not_nested(view, transaction)
        return
    if _only_revokes_own_token(user, transaction):
        return
    has_status = any(change.HasField("task_status") for change in transaction.changes)
    if has_status or (transaction.changes and user.spec.role != api.USER_ROLE_DEPLOYER):
        raise refuse(user, "change anything")
    changes = list(row_changes(view, transaction))
    created = {new.id: new for old, new in changes if old is None and new is not None}
    for change in changes:
        _check_change(view, user, change, created)
    revisions = [row for row in created.values() if isinstance(row, api.ServiceRevision)]
    for row in () if user.spec.host_access else revisions:
        row.spec.confined = True


def _check_change(
    view: View, user: api.User, change: RowChange, created: Mapping[str, StoreObject]
) -> None:
    old, new = change
    if isinstance(old or new, api.Image):
        _check_image(view, user, change)
        return
    if (
        isinstance(old, api.Dataset)
        and isinstance(new, api.Dataset)
        and _is_own_consent(view, user, old, new)
    ):
        return
    if old is not None:
        require_stack(user, stack_of_row(view, old), f"change {describe_row(old)}")
    if new is None:
        return
    subject = Subject(view, user, describe_row(new), created)
    match new:
        case api.Service():
            # A service gets its name and its stack from a new revision, which is checked too.
            is_same = isinstance(old, api.Service) and old.revision == new.revision
            if not is_same and revision_id(new.id, new.revision) not in created:
                raise refuse(user, f"give {subject.name} a spec that isn't part of this request")
        case api.ServiceRevision():
            _check_revision(subject, new)
        case api.Secret() | api.Config() | api.Network():
            is_same_type = isinstance(old, api.Secret | api.Config | api.Network)
            _check_spec(subject, old.spec.annotations if is_same_type else None, new.spec)
        case api.RegistryLogin() if new.service_id in created:
            pass  # The new service's revision is checked.
        case api.Transfer():
            _check_transfer(view, user, new)
        case _:
            require_stack(user, stack_of_row(view, new), f"create {subject.name}")
            if isinstance(new, api.Volume) and (violation := find_violation(subject, new)):
                raise refuse(user, *violation)


def _only_revokes_own_token(user: api.User, transaction: api.Transaction) -> bool:
    if len(transaction.changes) != 1:
        return False
    [change] = transaction.changes
    expected = copy_with(user)
    del expected.tokens[:]
    expected.tokens.extend(token for token in user.tokens if token in change.replace.user.tokens)
    return expected != user and change == replacement_of(expected)


def _is_own_consent(view: View, user: api.User, old: api.Dataset, new: api.Dataset) -> bool:
    """Return True if the change only says whether the user's services may leave the data.

    They may have to leave a folder or a volume that belongs to no stack.
    """
    before, after = copy_with(old), copy_with(new)
    entries = (one for row in (before, after) for volume in row.volumes for one in volume.users)
    own = [one for one in entries if owns_stack(user, _stack_of_user(view, one))]
    for entry in own:
        entry.may_leave_after = ""
    return bool(own) and before == after


def _stack_of_user(view: View, entry: api.VolumeUser) -> str:
    return (stack_of_service if entry.is_container else stack_of_service_name)(view, entry.service)


def describe_row(row: StoreObject) -> str:
    """Return a text such as "service shop_web"."""
    match row:
        case api.Service():
            return f"service {row.name}"
        case api.ServiceRevision():
            return f"service {row.spec.annotations.name}"
        case api.Task():
            return f"a task of service {row.service_name}"
        case api.Secret() | api.Config() | api.Network():
            return f"{noun_of(table_of(row))} {row.spec.annotations.name}"
        case api.Volume():
            return describe_volume(row.name)
        case api.Dataset():
            return f"the {rows.describe_dataset(row)}"
        case _:
            return f"{noun_of(table_of(row))} {row.id}"


def _check_revision(subject: Subject, row: api.ServiceRevision) -> None:
    view, labels = subject.view, row.spec.annotations.labels
    service = view.service(row.service_id)
    old = view.spec(service.id, service.revision) if service is not None else None
    _check_spec(subject, old.annotations if old is not None else None, row.spec)
    sent_files.check_container(view, subject.user, row.spec.task.container)
    for violation in find_domain_violations(view, subject.user, old or api.ServiceSpec(), row.spec):
        raise refuse(subject.user, *violation)
    if SNAPSHOT_BEFORE.label in labels or SNAPSHOT_AFTER.label in labels:
        # These commands run in any of the service's tasks, which may have an admin's older spec.
        tasks = view.tasks_of_service(row.service_id)
        revisions = {task.revision for task in tasks if not is_terminal(task)}
        revisions |= {service.task_revision, service.stable_revision} if service else set()
        for revision in sorted(revisions - {0}):
            action = f"run snapshot commands in {subject.name}"
            require_no_violation(view, subject.user, view.spec(row.service_id, revision), action)


def _check_spec(subject: Subject, old: api.Annotations | None, spec: _NamedSpec) -> None:
    user, new = subject.user, spec.annotations
    stack = stack_of_annotations(new)
    # An object keeps the name that an admin has given it, even without the stack's prefix.
    if old is None or (old.name, stack_of_annotations(old)) != (new.name, stack):
        if old is None and not owns_stack(user, stack):
            raise refuse_name(user, subject.name, is_service=isinstance(spec, api.ServiceSpec))
        require_stack(user, stack, f"write {subject.name}")
        if stack_of_name(new.name) != stack and not _may_have_name(subject.view, stack, spec):
            action = f"put {subject.name} into stack {stack}"
            remedy = f"Give it a name that begins with {stack}_, or let an admin deploy it once."
            raise refuse(user, action, remedy)
    if violation := find_violation(subject, spec):
        raise refuse(user, *violation)


def _may_have_name(view: View, stack: str, spec: _NamedSpec) -> bool:
    """Return True if a new object may have a name without its stack's prefix."""
    name = spec.annotations.name
    if find_known_stack(view, name) not in ("", stack):
        return False
    if isinstance(spec, api.NetworkSpec):
        # Other stacks join these networks by name.
        granted = (one for user in view.rows(api.User) for one in user.spec.networks)
        return name not in (*ADDON_NETWORKS, *granted)
    if isinstance(spec, api.SecretSpec | api.ConfigSpec):
        # Add-ons trust secrets by name. So this must be the next version of one from an admin.
        row_type = api.Secret if isinstance(spec, api.SecretSpec) else api.Config
        declared = spec.annotations.labels.get(VERSION_OF_LABEL, "")
        is_version = re.fullmatch(rf"{re.escape(declared)}_v[0-9]+", name)
        return bool(is_version) and declared in versions_by_name(view, row_type, stack)
    return False


def require_no_violation(
    view: View, user: api.User, spec: api.ServiceSpec | None, action: str
) -> None:
    """Raise Refused unless the user could have written this spec, and so may act in its tasks."""
    if spec is None:
        raise refuse(user, f"{action}, because it is being removed", "Choose another task.")
    if violation := find_violation(Subject(view, user, "it"), spec):
        raise refuse(user, f"{action}, because the user may not {violation.action}")


def _check_transfer(view: View, user: api.User, transfer: api.Transfer) -> None:
    is_restore, source = transfer.kind == api.TRANSFER_KIND_RESTORE, transfer.backup.owner
    for owner in (transfer.owner, *([source] if is_restore and source.name else ())):
        require_stack(user, stack_of_owner(owner), f"use the data of {describe_owner(owner)}")
    names = [volume.name for volume in transfer.volumes]
    if transfer.kind == api.TRANSFER_KIND_IMPORT:
        names += (name for name in transfer.sources if name != ARCHIVE_SOURCE)
    # A backup and a move change no files.
    for name in () if transfer.kind == api.TRANSFER_KIND_BACKUP or is_move(transfer) else names:
        # Only the stack's own services and backups bring such a name into a restore.
        if not (
            is_restore and (is_anonymous_name(name) or (is_folder(name) and user.spec.host_access))
        ):
            require_stack(user, stack_of_volume(view, name), f"change the {describe_volume(name)}")
    for replica in rows.list_replicas(view, dataset_of(view, transfer)):
        action = f"interrupt service {replica.service.name}"
        require_stack(user, stack_of_service(view, replica.service.id), action)
    if transfer.by_drain:
        raise refuse(user, "cancel a move that belongs to a node's drain")


def _check_image(view: View, user: api.User, change: RowChange) -> None:
    names = changed_image_names(change)
    for name in names:
        check_image_name(view, user, name)
    if isinstance(change.new, api.Image):
        sent_files.check_new_image(view, user, change.new)
    if change.new is None and change.old is not None:
        action = f"remove the image {truncate_id(change.old.id)}"
        # Each push leaves images without a name, and nothing says whose they are.
        if not names and not (isinstance(change.old, api.Image) and change.old.user_id == user.id):
            raise refuse(user, f"{action}, which somebody else has added")
        for row in images.revisions_needing(view, change.old.id):
            needed = f"{action}, because of {describe_row(row)}"
            require_stack(user, stack_of_row(view, row), needed)


def check_image_name(view: View, user: api.User, name: str) -> None:
    """Raise Refused unless the user may give this name, such as "shop/web:1", to an image.

    A service gets the image behind its name at its next deployment, or at once if it has no digest.
    """
    action = f"use the image name {name}"
    if not owns_stack(user, stack_of_image_name(view, name)):
        example = example_stack(user)
        remedy = f"Use a name such as {example}/web, or {ask_for(user, '--stack-add STACK')}"
        raise refuse(user, action, remedy)
    repository = name.rpartition(":")[0] or name
    current = filter(None, (view.revision_row(row.id, row.revision) for row in view.services()))
    for row in (*current, *view.find(api.ServiceRevision, by_image, name)):
        image = row.spec.task.container.image.partition("@")[0]
        if row.spec.data_from and "@" in row.spec.task.container.image:
            continue  # A preview has its own build, and must not keep a name from its source.
        if repository in image and image_key(without_address(view, image)) == name:
            used = f"{action} of {describe_row(row)}"
            require_stack(user, stack_of_row(view, row), used)
            require_no_violation(view, user, row.spec, used)
