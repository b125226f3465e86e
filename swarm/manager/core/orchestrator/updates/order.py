"""Choose the order of an update whose spec names none (docs/design/deployments.md).

Such an update prepares each successor, as with stop-first. If the service has a domain, and nothing
that two tasks can't share, the successor then starts next to the old task.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.store import View
from swarm.model.networks.domains import has_site
from swarm.model.networks.networks import HOST, fixed_addresses_of, predefined_network_of
from swarm.model.services.settings import MULTI_WRITER
from swarm.model.services.tasks import slot_key
from swarm.model.services.updates import is_rolling_back, list_data_mounts
from swarm.model.stacks.project_files import has_path_volume
from swarm.model.stacks.stacks import COMPOSE_LABEL
from swarm.model.volumes import clean_path, describe_volume


def why_stop_first(view: View, service: api.Service, old: api.Task, found: api.TaskStatus) -> str:
    """Say why `old` must stop before its successor starts, and what to change, or return "".

    `found` says which data the successor has. The room on the nodes isn't considered.
    """
    spec = view.current_spec(service.id)
    config = spec.rollback if is_rolling_back(service) else spec.update
    if config.order == api.UPDATE_ORDER_START_FIRST:
        return ""
    # Two versions that must not meet in an update must not meet in its rollback either.
    if any(_names_stop_first(one) for one in (config, spec.update)):
        return "its order is stop-first. To avoid that, remove the order"
    if not spec.domains:
        return "it has no domain"
    old_spec = view.spec(service.id, old.revision) or spec
    if reason := _why_exclusive(spec) or _why_exclusive(old_spec):
        return reason
    written = map(_name_source, [*list_data_mounts(spec), *list_data_mounts(old_spec)])
    names = [*old.status.data, *found.data, *written]
    if names and not MULTI_WRITER.value_in(spec):
        return _describe_writing(names[0], old_spec, spec)
    return ""


def must_be_ready(view: View, task: api.Task) -> bool:
    """Return True if a healthy task serves while this one starts, or a rollback can bring it back.

    Otherwise a new task has nothing to protect, and a check that has never passed must not stop it.
    A service that has neither a Compose file nor a domain starts as in Swarm.
    """
    spec = view.current_spec(task.service_id)
    if not (COMPOSE_LABEL in spec.annotations.labels or has_site(spec)):
        return False
    of_slot = view.tasks_of_slot(*slot_key(task))
    rolls_back = task.by_update and spec.update.failure_action == api.UPDATE_FAILURE_ACTION_ROLLBACK
    if rolls_back and any(old.status.container.was_healthy for old in of_slot):
        return True
    others = view.tasks_of_service(task.service_id) if task.by_update else of_slot
    return any(view.is_serving(other) and view.is_healthy(other) for other in others)


def list_inherited_ports(view: View, task: api.Task) -> Sequence[int]:
    """Return the ports at which other services have reached the replica's last task that ran."""
    started = [old for old in view.tasks_of_slot(*slot_key(task)) if old.running_at_ns]
    return started[-1].status.served_ports if started else ()


def _describe_writing(name: str, old_spec: api.ServiceSpec, spec: api.ServiceSpec) -> str:
    volume = describe_volume(name) if name else "an unnamed volume"
    remedy = (
        "holds only files that two tasks can share, and no database, add "
        f"{MULTI_WRITER.label}=true to deploy.labels"
    )
    if has_path_volume(spec, name):
        return f"it can write to {volume}. If it only reads there, add :ro. If the volume {remedy}"
    if has_path_volume(old_spec, name):
        return f"its old version can write to {volume}"
    return f"it writes to {volume}. If that {remedy}"


def _names_stop_first(config: api.UpdateConfig) -> bool:
    return config.HasField("order") and config.order == api.UPDATE_ORDER_STOP_FIRST


def _why_exclusive(spec: api.ServiceSpec) -> str:
    has_host_port = any(port.publish_mode == api.PUBLISH_MODE_HOST for port in spec.endpoint.ports)
    if has_host_port or predefined_network_of(spec.task) == HOST:
        return "it uses a port of its node. To avoid that, remove `mode: host`"
    if fixed_addresses_of(spec.task.networks):
        return "it has a fixed IP address. To avoid that, remove the address"
    if spec.task.container.devices:
        return "it uses a device. If two tasks can share it, add `order: start-first`"
    return ""


def _name_source(mount: api.Mount) -> str:
    return clean_path(mount.source) if mount.type == api.MOUNT_TYPE_BIND else mount.source
