"""Find what services can write to, but no backup has and no label leaves out.

A backup with such a gap fails, although it saves the rest. See docs/design/backups.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.mounts import volume_name
from swarm.manager.core.datasets.policy import is_left_out, is_listed, is_saved
from swarm.manager.core.store import View
from swarm.model.quoting import quote_word
from swarm.model.services.containers import is_one_off
from swarm.model.services.settings import BACKUP_EXCLUDE, BACKUP_FOLDERS, SHARED_VOLUMES
from swarm.model.services.tasks import is_terminal
from swarm.model.stacks.stacks import project_of
from swarm.model.text import join_names
from swarm.model.transfers import advise_on_exclusion
from swarm.model.volumes import (
    clean_path,
    is_anonymous_mount,
    is_folder,
    is_local_volume,
    is_system_path,
    is_volatile_file_system,
)

_KINDS_WITHOUT_DATA = (api.PATH_KIND_VOLATILE, api.PATH_KIND_SPECIAL)
_NAMES_SHOWN = 5


class Gap(NamedTuple):
    # A volume's name or a node's path. A volume without a name has its path in the container.
    name: str
    # A sentence's end, such as "is on a file server".
    reason: str
    # True if the label swarm.backup.folders would close the gap.
    may_be_listed: bool
    # The advice must keep the names that this spec's labels already have.
    spec: api.ServiceSpec


def list_gaps(view: View, services: Iterable[api.Service]) -> list[Gap]:
    """Return one gap for each name, sorted by name."""
    found = {gap.name: gap for service in services for gap in _list_own(view, service)}
    return [found[name] for name in sorted(found)]


def list_owners_gaps(view: View, dataset: api.Dataset) -> list[Gap]:
    """Return the gaps of the dataset's stack, and of the other services that use the dataset."""
    owner, users = dataset.owner, (one.service for one in rows.list_replicas(view, dataset))
    own = view.services_of_stack(owner.name) if owner.is_stack else []
    return list_gaps(view, own or {row.id: row for row in users}.values())


def describe_gaps(gaps: Sequence[Gap]) -> str:
    """Say why the first gap exists, and how to close it. The text follows a list of all names."""
    name, reason, may_be_listed, spec = gaps[0]
    advice = advise_on_exclusion(*sorted(BACKUP_EXCLUDE.value_in(spec) - {""}), name)
    text = f"Service {spec.annotations.name} can write to {name}, which {reason}. {advice}"
    if may_be_listed:
        listed = ",".join([*sorted(BACKUP_FOLDERS.value_in(spec) - {""}), name])
        text += f" To include it, add {quote_word(f'{BACKUP_FOLDERS.label}={listed}')}."
    return text


def name_gaps(gaps: Sequence[Gap]) -> str:
    return join_names([gap.name for gap in gaps], _NAMES_SHOWN)


def _list_own(view: View, service: api.Service) -> Iterator[Gap]:
    spec = view.current_spec(service.id)
    tasks: list[api.Task] | None = None
    for mount in spec.task.container.mounts:
        name = _name_mount(mount)
        if not name or is_left_out(name, [spec]):
            continue
        tasks = _list_writers(view, service, spec) if tasks is None else tasks
        if mount.type == api.MOUNT_TYPE_VOLUME and not is_local_volume(mount):
            if tasks or not is_one_off(spec):
                yield Gap(name, "has a driver or options that keep it elsewhere", False, spec)
        elif task := next((one for one in tasks if _is_lacking(view, one, mount, name)), None):
            yield Gap(name, *_explain(spec, task, name), spec)


def _name_mount(mount: api.Mount) -> str:
    """Return the name of a mount that may have data, or "". Datasets have all unnamed volumes."""
    if mount.read_only or is_anonymous_mount(mount):
        return ""
    if mount.type == api.MOUNT_TYPE_BIND:
        return clean_path(mount.source)
    is_volatile = is_volatile_file_system(mount.volume_options.get("type", ""))
    is_stored = mount.type == api.MOUNT_TYPE_VOLUME and not is_volatile
    return (mount.source or clean_path(mount.target)) if is_stored else ""


def _list_writers(view: View, service: api.Service, spec: api.ServiceSpec) -> list[api.Task]:
    """Return the tasks that run. Otherwise return the last one, if the service may run again."""
    started = [
        task
        for task in view.tasks_of_service(service.id)
        if task.node_id and task.status.state >= api.TASK_STATE_STARTING
        if not task.status.never_started
    ]
    running = [task for task in started if not is_terminal(task)]
    return running or ([] if is_one_off(spec) else started[-1:])


def _is_lacking(view: View, task: api.Task, mount: api.Mount, name: str) -> bool:
    """Return True if the task has the mount, and no backup has those files of its node."""
    spec = view.spec(task.service_id, task.revision) or api.ServiceSpec()
    if name not in map(_name_mount, spec.task.container.mounts):
        return False
    if is_folder(name) and task.status.path_kinds.get(name) in _KINDS_WITHOUT_DATA:
        return False
    member = name if is_folder(name) else volume_name(task, spec, mount.source)
    if not is_folder(name):
        return not any(one.name == member and one.dataset_id for one in task.volumes)
    # Unrelated stacks may mount the same path, and each needs it in its own backups.
    owners = (project_of(spec), task.service_name)
    own_ids = {one.dataset_id for one in task.volumes}
    return not any(
        is_saved(view, dataset, volume)
        for dataset in rows.with_volume(view, name, task.node_id)
        if dataset.owner.name in owners or dataset.id in own_ids
        for volume in dataset.volumes
        if volume.name == name
    )


def _explain(spec: api.ServiceSpec, task: api.Task, name: str) -> tuple[str, bool]:
    """Return a gap's `reason` and `may_be_listed`."""
    if name in SHARED_VOLUMES.value_in(spec):
        return "is shared, so that no single node has it", False
    if not is_folder(name):
        return "has another name in each task", False
    if task.status.path_kinds.get(name) == api.PATH_KIND_REMOTE:
        return "is on a file server", False
    if name not in (*task.status.data, *task.status.path_kinds):
        return "an older swarmd didn't examine, so restart the service", False
    if is_listed(spec, name):
        return "another service of the stack has on another node", False
    if is_system_path(name):
        return "belongs to the node's system", name != "/"
    return "has other files on each node", True
