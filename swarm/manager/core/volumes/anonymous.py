"""Say whose an anonymous volume is, and what users call it (docs/design/data.md).

The volume belongs to the service that has created it. If that service is removed, the next service
of the same name inherits it. Ownership is derived, so no request has to hand a volume over.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_owner, by_volume_name
from swarm.model.messages import copy_with
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job, is_per_node
from swarm.model.services.tasks import slot_key_of
from swarm.model.stacks.stacks import stack_of, stack_of_annotations
from swarm.model.units import NS_PER_HOUR
from swarm.model.volumes import (
    belongs_at,
    describe_volume,
    is_anonymous_mount,
    short_volume_name,
)

# A volume without a service stays this long, so that a mistake on a Friday can still be undone.
KEEP_DAYS = 7
KEEP_NS = KEEP_DAYS * 24 * NS_PER_HOUR
# Images choose the paths, and users paste the commands that we suggest into a shell.
_PLAIN_PATH = re.compile(r"/[\w./+-]*")


def owner_of(view: View, record: api.VolumeRecord) -> api.Service | None:
    """Return the service that an anonymous volume belongs to now."""
    if (creator := view.service(record.service_id)) is not None:
        return creator
    heir = view.service_by_name(record.service_name)
    return heir if heir and inherits(view, view.current_spec(heir.id), record) else None


def can_inherit(spec: api.ServiceSpec) -> bool:
    """Return False for containers and jobs, which start empty as they do in Docker."""
    return not (is_container(spec) or is_job(spec))


def inherits(view: View, spec: api.ServiceSpec, record: api.VolumeRecord) -> bool:
    """Return True if a service with this spec gets the volume of its removed namesake."""
    # A global service has a copy on each node, so the others are read only if they can matter.
    copies = (
        view.find(api.VolumeRecord, by_volume_name, record.name) if record.abandoned else [record]
    )
    return (
        can_inherit(spec)
        and record.service_name == spec.annotations.name
        and record.stack in ("", stack_of_annotations(spec.annotations))
        and is_per_node(spec) == (not record.slot)
        and not (record.is_temporary or record.expiry.phase == api.EXPIRY_PHASE_DELETING)
        and not all(row.abandoned and row.HasField("expiry") for row in copies)
    )


def owned_by(view: View, service: api.Service) -> Iterator[api.VolumeRecord]:
    """Yield the records of all of the service's anonymous volumes."""
    yield from view.find(api.VolumeRecord, by_owner, service.id)
    for row in view.find(api.VolumeRecord, by_owner, service.name):
        if row.service_id != service.id and _is_owner(view, service.id, row):
            yield row


def rename_owner(view: View, service_id: str, spec: api.ServiceSpec) -> Iterator[api.VolumeRecord]:
    """Yield the changed records of a service's volumes, if the spec has another name or stack."""
    service, name, stack = (
        view.service(service_id),
        spec.annotations.name,
        stack_of(spec.annotations.labels),
    )
    old = view.current_spec(service_id).annotations
    if service is not None and (old.name, stack_of(old.labels)) != (name, stack):
        for row in owned_by(view, service):
            yield copy_with(row, service_name=name, stack=stack)


def _is_owner(view: View, service_id: str, record: api.VolumeRecord) -> bool:
    owner = owner_of(view, record)
    return owner is not None and owner.id == service_id


def mounted_by(view: View, task: api.Task) -> list[api.VolumeRecord]:
    """Return the records of the replica's anonymous volumes, except those that its spec covers."""
    rows = _find_current(view, task)
    spec = view.spec(task.service_id, task.revision) if rows else None
    return [row for row in rows if spec is None or not is_covered(row, spec)]


def _find_current(view: View, task: api.Task) -> list[api.VolumeRecord]:
    """Return the records of the replica's anonymous volumes, with one volume for each path."""
    rows = find_in_slot(view, task.service_id, task)
    namesakes = find_in_slot(view, task.service_name, task)
    # If a path has had several volumes, the service's own counts, and else the newest.
    name_by_target = {row.target: row.name for row in rows}
    for row in sorted(namesakes, key=lambda row: (-row.meta.created_at_ns, row.id)):
        is_inherited = row.service_id != task.service_id and _is_owner(view, task.service_id, row)
        if is_inherited and name_by_target.setdefault(row.target or row.name, row.name) == row.name:
            rows.append(row)
    return rows


def find_in_slot(
    view: View, owner: str, place: api.Task | api.VolumeRecord
) -> list[api.VolumeRecord]:
    """Return the records of one replica. `owner` is its service's id or name."""
    key = slot_key_of(owner, place.slot, place.node_id)
    return list(view.find(api.VolumeRecord, by_owner, key))


def is_covered(record: api.VolumeRecord, spec: api.ServiceSpec) -> bool:
    """Return True if the spec mounts something else at the anonymous volume's path."""
    others = (mount for mount in spec.task.container.mounts if not is_anonymous_mount(mount))
    return any(belongs_at(record, record.slot, mount.target) for mount in others)


def copy_owner(view: View, record: api.VolumeRecord) -> None:
    """Give the record of a further copy of an anonymous volume the owner that the others have."""
    rows = view.find(api.VolumeRecord, by_volume_name, record.name)
    if (other := next((row for row in rows if row.service_id), None)) is not None:
        record.service_id, record.service_name = other.service_id, other.service_name
        record.slot, record.target = other.slot, other.target
        record.stack, record.is_temporary = other.stack, other.is_temporary


def cancel_expiry(record: api.VolumeRecord) -> None:
    """Keep the volume. Its node may just have deleted it, because it was empty."""
    if record.HasField("expiry"):
        record.created &= record.expiry.phase == api.EXPIRY_PHASE_KEEPING
        record.ClearField("expiry")


def alias_of(view: View, name: str) -> str:
    """Return the name under which users see a volume, such as "blog_redis:/data".

    Replicas after the first have their slot in it: "blog_redis.2:/data". If several volumes would
    share an alias, all except the one in use get "@" and their name's first digits as a suffix.
    """
    rows = view.find(api.VolumeRecord, by_volume_name, name)
    record = next(iter(rows), None)
    if record is None or not _PLAIN_PATH.fullmatch(record.target):
        return short_volume_name(name)
    owner = owner_of(view, record)
    service_name = owner.name if owner else record.service_name
    alias = f"{service_name}{f'.{record.slot}' if record.slot > 1 else ''}:{record.target}"
    replica = api.Task(service_name=service_name, slot=record.slot, node_id=record.node_id)
    if owner is None:
        others = find_in_slot(view, service_name, replica)
    else:
        others = _find_current(view, copy_with(replica, service_id=owner.id))
    is_shared = any(row.target == record.target and row.name != name for row in others)
    return f"{alias}@{short_volume_name(name)}" if is_shared else alias


def describe_data(view: View, name: str) -> str:
    """Return a text such as "volume data", "volume blog_redis:/data" or "folder /srv/data"."""
    return describe_volume(alias_of(view, name))


def find_by_alias(view: View, alias: str) -> set[str]:
    """Return the names of the volumes with this alias."""
    replica = alias.partition(":")[0]
    names = {replica, replica.rpartition(".")[0]}
    owners = names | {row.id for row in filter(None, map(view.service_by_name, names))}
    found = {row.name for owner in owners for row in view.find(api.VolumeRecord, by_owner, owner)}
    return {name for name in found if alias_of(view, name) == alias}
