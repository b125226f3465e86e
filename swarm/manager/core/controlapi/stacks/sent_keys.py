"""Refuse a deployment that takes a key from a service because its checkout lacks the file.

Git ignores most keys, so a colleague's checkout or a CI job may not have one.
"""

from __future__ import annotations

from collections.abc import Collection

from swarm import api
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View
from swarm.model.containers.key_files import is_key
from swarm.model.quoting import join_words
from swarm.model.stacks.path_patterns import is_covered
from swarm.model.stacks.project_files import COPY_FOLDER, list_sent_files, map_sent_targets
from swarm.model.text import join_names
from swarm.model.volumes import is_inside


def check_keeps_keys(view: View, spec: api.ServiceSpec, dropped: Collection[str]) -> None:
    """Raise InvalidRequest if a folder with `ro` loses a key that no pattern in `dropped` names."""
    if (row := view.service_by_name(spec.annotations.name)) is None:
        return
    old, container = view.current_spec(row.id), spec.task.container
    # An empty folder is only a read-only tmpfs. A volume keeps its copy of a key that Git ignores.
    empty = {m.target for m in container.mounts if m.type == api.MOUNT_TYPE_TMPFS and m.read_only}
    sent = map_sent_targets(spec)
    mounted = [
        target
        for target, path in map_sent_targets(old).items()
        if sent.get(target, path if target in empty else "") == path
        if not is_inside(target, COPY_FOLDER)
    ]
    present = {one.file.name for one in container.secrets}
    present |= {path for path, _ in list_sent_files(spec)}
    lost = [
        path
        for path, one in list_sent_files(old)
        if present.isdisjoint((path, one.file.name)) and not is_covered(path, dropped)
        if any(is_inside(one.file.name, target) for target in mounted)
        if (secret := view.secret(one.secret_id))
        and is_key(path, secret.spec.data, is_hidden=False)
    ]
    if lost:
        flags = join_words(word for path in lost for word in ("--overwrite", path))
        raise FailedPrecondition(
            f"Your project lacks {join_names(lost)}, so the service would lose a key. "
            f"Add the file. To remove it from the service, deploy with `{flags}`."
        )
