"""Validate requests to back up a stack, and put the parts in its repositories together."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from swarm import api
from swarm.manager.core.controlapi.backup_targets import find_target
from swarm.manager.core.controlapi.ownership import stack_of_volume
from swarm.manager.core.controlapi.transfers import check_concurrency_limit, target_for
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import Ids, View
from swarm.manager.core.store.kinds import by_writing_service
from swarm.manager.core.transfers import backups
from swarm.manager.core.transfers.preconditions import TEST_RESTORE
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.anonymous import alias_of
from swarm.manager.core.volumes.coverage import target_of_last
from swarm.manager.core.volumes.groups import can_back_up, data_of_service, groups_of_stack
from swarm.manager.core.volumes.policy import is_excluded, labelled_target
from swarm.model.limits import SET_PARTS_MAX
from swarm.model.stacks.stacks import EMPTY_STACK_NAME


class Origin(NamedTuple):
    target_id: str
    repository: str


class Part(NamedTuple):
    origin: Origin
    backup: api.VolumeBackup


# Maps each repository of a stack to its backups, oldest first.
Found = Mapping[Origin, Sequence[api.VolumeBackup]]


@dataclass
class BackupSet:
    id: str
    parts: list[Part] = field(default_factory=list[Part])

    @property
    def taken_at_ns(self) -> int:
        return min(part.backup.taken_at_ns for part in self.parts)

    @property
    def is_whole(self) -> bool:
        infos = [part.backup.part for part in self.parts]
        is_complete = sorted(info.number for info in infos) == list(range(1, len(infos) + 1))
        return is_complete and all(one.is_together and one.count == len(infos) for one in infos)

    def to_message(self, view: View) -> api.StackBackup:
        found = [part.backup for part in self.parts]
        return api.StackBackup(
            id=self.id,
            taken_at_ns=self.taken_at_ns,
            size_bytes=sum(one.size_bytes for one in found),
            volumes=sorted({alias_of(view, name) for one in found for name in one.volumes}),
            release=found[0].part.release,
            is_whole=self.is_whole,
        )


def new_stack_backup(
    view: View, request: api.CreateTransferRequest, ids: Ids
) -> Sequence[api.Transfer]:
    """Return the rows of a stack's backup. A part that can't start fails later, by itself."""
    stack = request.stack
    if view.is_test_restore:
        raise FailedPrecondition(TEST_RESTORE)
    groups = list(islice(groups_of_stack(view, stack), SET_PARTS_MAX + 1))
    if not groups:
        raise InvalidRequest(
            f"No service of stack {stack} has data to back up. See `swarmctl volume ls`.",
            ErrorCode.NOT_FOUND,
        )
    if len(groups) > SET_PARTS_MAX:
        raise FailedPrecondition(
            f"Stack {stack} has more than {SET_PARTS_MAX} replicas with their own data. Back them "
            "up one by one with `swarmctl volume backup`."
        )
    rows = [
        backups.new_backup(view, ids.new(), group, target_for(view, group, request.origin))
        for group in groups
    ]
    for row in rows:
        check_concurrency_limit(view, row)
    return backups.as_stack_backup(view, stack, rows)


def data_of_stack(view: View, stack: str) -> list[api.VolumeRecord]:
    """Return the records of the data that the stack's services have, or had until their removal."""
    if services := view.services_of_stack(stack):
        names = sorted(_find_removed_services(view, stack))
        left = (
            row for one in names for row in view.find(api.VolumeRecord, by_writing_service, one)
        )
    else:
        left = (row for row in view.rows(api.VolumeRecord) if row.writers or row.adopted)
        left = (row for row in left if stack_of_volume(view, row.name) == stack)
    rows = [row for service in services for row in data_of_service(view, service)]
    rows += (row for row in left if not any(map(view.service_by_name, by_writing_service(row))))
    return list({row.id: row for row in rows if can_back_up(view, row)}.values())


def _find_removed_services(view: View, stack: str) -> set[str]:
    """Return the names of the services that a rollback could bring back."""
    names = {one.name for release in view.releases_of(stack) for one in release.services}
    return {name for name in names if view.service_by_name(name) is None}


def find_origins(view: View, stack: str, target_name: str) -> list[Origin]:
    """Return the repositories that may have parts of the stack's backups."""
    if not stack:
        raise InvalidRequest(EMPTY_STACK_NAME)
    named = find_target(view, target_name) if target_name else None
    removed = _find_removed_services(view, stack)
    origins = [
        Origin(target.id, repository)
        for row in data_of_stack(view, stack)
        if row.backup.repository and (target := named or target_of_last(view, row.backup))
        for repository in (row.backup.repository, *removed.intersection(by_writing_service(row)))
    ]
    # The records of a new cluster know no backup, and a service may have lost its volume.
    for service in view.services_of_stack(stack):
        spec = view.current_spec(service.id)
        is_known = any(origin.repository == service.name for origin in origins)
        if not (is_known or is_excluded(spec)) and records.has_data(view, service, spec):
            target = named or find_target(view, labelled_target(spec))
            origins.append(Origin(target.id, service.name))
    if not origins:
        raise InvalidRequest(
            f"This cluster knows no data of stack {stack}. Deploy the stack first.",
            ErrorCode.NOT_FOUND,
        )
    return sorted(set(origins))


def list_sets(found: Found) -> list[BackupSet]:
    """Return the backups of a stack, oldest first."""
    part_by_place: dict[tuple[str, int, Origin], Part] = {}
    for origin, listed in found.items():
        # An agent that restarts uploads its part again, but after the common pause.
        for backup in sorted(listed, key=lambda one: one.part.is_together):
            if backup.part.set_id:
                part_by_place[backup.part.set_id, backup.part.number, origin] = Part(origin, backup)
    set_by_id: dict[str, BackupSet] = {}
    for (key, _, _), part in sorted(part_by_place.items(), key=lambda item: item[0]):
        set_by_id.setdefault(key, BackupSet(key)).parts.append(part)
    return sorted(set_by_id.values(), key=lambda one: one.taken_at_ns)
