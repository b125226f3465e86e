"""Turn a backup's state into a rehearsal, which leaves the living cluster alone (decision 83)."""

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.orchestrator import runs
from swarm.manager.core.orchestrator.depends_on import is_migration
from swarm.manager.core.store import View
from swarm.manager.core.store.objects import deletion_of, replacement_of
from swarm.manager.core.validate.roots import NewRoot
from swarm.model.messages import copy_with
from swarm.model.modes import is_job
from swarm.model.schedules import is_scheduled
from swarm.model.volumes import is_disk_file_system


def with_own_root(cluster: api.Cluster, root: NewRoot) -> api.Cluster:
    """Return the rehearsal's row. With an unrelated root, neither cluster accepts the other."""
    changed = copy_with(cluster, is_rehearsal=True, root_certificate_pem=root.certificate_pem)
    changed.ClearField("former_roots")
    changed.secrets.root_key_pem = root.key_pem
    changed.secrets.worker_token = root.worker_token
    changed.secrets.manager_token = root.manager_token
    return changed


def as_unreachable(node: api.Node, now_ns: int) -> api.Node:
    """Return a living node's row as down, and without the addresses that others would call."""
    changed = copy_with(node)
    reason = "it belongs to the living cluster"
    changed.status.CopyFrom(
        api.NodeStatus(state=api.NODE_STATE_DOWN, message=reason, changed_at_ns=now_ns)
    )
    changed.description.ClearField("images")
    changed.description.ClearField("data_path")
    return changed


def silence(view: View, now_ns: int) -> Iterator[api.Change]:
    """Yield the changes that keep the rehearsal from doing the living cluster's work again."""
    for channel in view.rows(api.Channel):
        yield deletion_of(api.TABLE_CHANNEL, channel.id)
    for user in (user for user in view.rows(api.User) if user.tokens):
        changed = copy_with(user)
        changed.ClearField("tokens")  # The living cluster's root has signed them.
        yield replacement_of(changed)
    for service in view.services():
        spec, changed = view.current_spec(service.id), copy_with(service, held=False)
        if is_scheduled(service):
            runs.stop_run(changed, "this cluster is a rehearsal", now_ns)
        elif is_job(spec) or is_migration(view, service) or _writes_to_shared_volume(spec):
            changed.run_skipped = True
        else:
            continue
        yield replacement_of(changed)


def _writes_to_shared_volume(spec: api.ServiceSpec) -> bool:
    """Return True if the service writes to a volume such as NFS, which the living cluster uses."""
    return any(
        mount.type == api.MOUNT_TYPE_VOLUME
        and not mount.read_only
        and (mount.volume_driver not in ("", "local") or _is_remote(mount))
        for mount in spec.task.container.mounts
    )


def _is_remote(mount: api.Mount) -> bool:
    kind = mount.volume_options.get("type", "")
    return not is_disk_file_system(kind) and kind not in ("tmpfs", "ramfs")
