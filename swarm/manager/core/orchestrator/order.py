"""Choose the order of an update whose spec names none (docs/design/deployments.md).

Such an update prepares each successor, as with stop-first. If nothing here speaks against it, the
successor then starts next to the old task.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from swarm import api
from swarm.manager.core.store import View
from swarm.model.images.reference import repository_of
from swarm.model.networks.networks import HOST, fixed_addresses_of, predefined_network_of
from swarm.model.networks.ports import is_server
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job
from swarm.model.services.settings import MULTI_WRITER
from swarm.model.services.tasks import (
    is_desired_running,
    is_terminal,
    slot_key,
)
from swarm.model.services.updates import is_rolling_back, list_data_mounts
from swarm.model.stacks.project_files import has_following_volume
from swarm.model.stacks.stacks import COMPOSE_LABEL, stack_of
from swarm.model.traefik.short_form import read_domains
from swarm.model.volumes import clean_path, describe_volume

_PROXY = re.compile(r"(/.*bin/)?(nginx|openresty|caddy|haproxy|httpd)(-foreground|-debug)?")
_HTTP_CHECK = re.compile(r"\b(curl|wget|https?)\b")
_NO_WEB_SERVER = "it isn't known to be a web server"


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
    health = old.status.container.health
    passes, is_proxy = health == "healthy", _is_proxy(view, service)
    if not (is_proxy or read_domains(spec) or (passes and _is_behind_proxy(view, spec))):
        return _NO_WEB_SERVER
    old_spec = view.spec(service.id, old.revision) or spec
    if reason := _why_exclusive(spec) or _why_exclusive(old_spec):
        return reason
    if found.databases:
        place = describe_volume(found.databases[0])
        return f"{place} may hold a database. To avoid that, move the database to its own service"
    # A database can have this label too, so that another stack can back it up.
    if MULTI_WRITER.value_in(spec):
        return ""
    # The agent reports only data on the node's own disk, and has searched no other for databases.
    shared = _find_shared(view, service).intersection(old.status.data)
    written = map(_name_source, [*list_data_mounts(spec), *list_data_mounts(old_spec)])
    for name in (*old.status.data, *found.data, *written):
        if name in shared and not (passes or is_proxy):
            return "it writes to shared files, and passes no health check. To avoid that, add one"
        if name not in shared:
            return _describe_writing(name, old_spec, spec)
    return ""


def must_be_ready(view: View, task: api.Task) -> bool:
    """Return True if a healthy task serves while this one starts, or a rollback can bring it back.

    Otherwise a new task has nothing to protect, and a check that has never passed must not stop it.
    Only a Compose file's tasks need this. Other tasks always wait for their check, as in Swarm.
    """
    spec = view.current_spec(task.service_id)
    if COMPOSE_LABEL not in spec.annotations.labels:
        return False
    of_slot = view.tasks_of_slot(*slot_key(task))
    rolls_back = task.by_update and spec.update.failure_action == api.UPDATE_FAILURE_ACTION_ROLLBACK
    if rolls_back and any(old.status.container.was_healthy for old in of_slot):
        return True
    others = view.tasks_of_service(task.service_id) if task.by_update else of_slot
    return any(view.is_serving(other) and view.is_healthy(other) for other in others)


def _describe_writing(name: str, old_spec: api.ServiceSpec, spec: api.ServiceSpec) -> str:
    volume = describe_volume(name) if name else "an unnamed volume"
    remedy = (
        "holds only files that two tasks can share, and no database, add "
        f"{MULTI_WRITER.label}=true to deploy.labels"
    )
    if has_following_volume(spec, name):
        return f"it can write to {volume}. If it only reads there, add :ro. If the volume {remedy}"
    if has_following_volume(old_spec, name):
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


def _is_proxy(view: View, service: api.Service) -> bool:
    """Return True for a stack's own nginx or the like, if visitors have an address for it."""
    spec = view.current_spec(service.id)
    if not ((stack := stack_of(spec.annotations.labels)) and is_server(spec)):
        return False
    container, image = (
        spec.task.container,
        repository_of(spec.task.container.image).rpartition("/")[2],
    )
    words = [image.removeprefix(f"{stack}-"), *container.command, *container.args]
    # An image that the project builds can have any name.
    newest = reversed(list(view.tasks_of_slot(service.id, 1)))
    words += next(filter(None, (task.status.container.image_command for task in newest)), ())
    return any(map(_PROXY.fullmatch, re.split(r"[\s;&]+", " ".join(words))))


def _is_behind_proxy(view: View, spec: api.ServiceSpec) -> bool:
    """Return True if a proxy of the stack evidently sends requests to the service.

    A scheduler can have an HTTP check too, so that check counts only if the proxy names no service.
    """
    check = spec.task.container.health_check.test
    return check[:1] != ["NONE"] and any(
        spec.annotations.name in (one.service_name for one in its_spec.depends_on)
        or (not its_spec.depends_on and _HTTP_CHECK.search(" ".join(check)))
        for other, its_spec in _list_neighbours(view, spec)
        if _is_proxy(view, other)
    )


def _find_shared(view: View, service: api.Service) -> set[str]:
    """Return the data that a proxy serves, or that another part of the application writes to.

    A backup's sidecar has another image than its database, so it proves nothing.
    """
    spec, is_proxy = view.current_spec(service.id), _is_proxy(view, service)
    own = {(_name_source(mount), mount.volume_subpath) for mount in list_data_mounts(spec)}
    unshared = set(own)
    for other, its_spec in _list_neighbours(view, spec) if own else ():
        if _is_proxy(view, other):
            mounts: Sequence[api.Mount] = its_spec.task.container.mounts
        elif is_proxy or _are_one_application(spec, its_spec):
            mounts = list_data_mounts(its_spec)
        else:
            continue
        tasks = view.tasks_of_service(other.id)
        if any(is_desired_running(task) and not is_terminal(task) for task in tasks):
            unshared -= {(_name_source(one), one.volume_subpath) for one in mounts}
    return {name for name, _ in own} - {name for name, _ in unshared}


def _list_neighbours(
    view: View, spec: api.ServiceSpec
) -> Iterator[tuple[api.Service, api.ServiceSpec]]:
    """Yield the other services of the stack with their specs, except those that only run once."""
    stack = stack_of(spec.annotations.labels)
    for other in view.services_of_stack(stack) if stack else ():
        its_spec = view.current_spec(other.id)
        runs_once = is_job(its_spec) or any(view.services_awaiting(other.name))
        if other.name != spec.annotations.name and not (runs_once or is_container(its_spec)):
            yield other, its_spec


def _are_one_application(one: api.ServiceSpec, other: api.ServiceSpec) -> bool:
    """Return True if both have the same image, or an image that their stack builds."""
    names = {repository_of(spec.task.container.image) for spec in (one, other)}
    built = f"{stack_of(one.annotations.labels)}-"
    return len(names) == 1 or all(name.rpartition("/")[2].startswith(built) for name in names)


def _name_source(mount: api.Mount) -> str:
    return clean_path(mount.source) if mount.type == api.MOUNT_TYPE_BIND else mount.source
