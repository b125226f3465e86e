"""Keep a preview or an isolated copy of a stack from reaching anything outside of itself.

The copy has the original's secrets and data, so its programs would act for the original.
See docs/design/backups.md.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from swarm import api
from swarm.manager.core.controlapi.ownership import find_source
from swarm.manager.core.datasets import rows
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_stack_label
from swarm.model.failover import OFF
from swarm.model.networks.networks import NONE
from swarm.model.networks.proxy import list_proxy_labels
from swarm.model.services import settings
from swarm.model.stacks.stacks import CONTAINER_NAME_LABEL, project_of, stack_of
from swarm.model.volumes import clean_path, is_anonymous_name, is_named_volume

# A read-only mount doesn't keep a program from using the sockets and devices in these paths.
_SOCKET_PATH = re.compile(r"/(var|tmp|var/tmp)?|((/var)?/run|/dev)(/.*)?|.*\.sock(et)?")
_LOCAL_LOG_DRIVERS = ("", "json-file", "local", "none")
# With these fields, a task can leave its container, or use a modem or a printer.
HOST_FIELDS = ("privileged", "host_pid", "host_ipc", "devices")
# With these capabilities, a task can write to a read-only mount, or reach the node's disks.
_HOST_CAPABILITIES = ("ALL", "SYS_ADMIN", "SYS_MODULE", "SYS_RAWIO", "DAC_READ_SEARCH")


def is_isolated(view: View, stack: str) -> bool:
    revisions = view.find(api.ServiceRevision, by_stack_label, stack) if stack else ()
    # All of a stack's services are isolated or none, and a stack may have thousands.
    return next((row.spec.isolated for row in revisions if view.service(row.service_id)), False)


def may_have_sockets(mount: api.Mount) -> bool:
    is_bind = mount.type == api.MOUNT_TYPE_BIND
    return is_bind and bool(_SOCKET_PATH.fullmatch(clean_path(mount.source)))


def sends_logs(task: api.TaskSpec) -> bool:
    return task.log_driver.name not in _LOCAL_LOG_DRIVERS


def list_host_capabilities(container: api.ContainerSpec) -> list[str]:
    added = container.capability_add
    return [name for name in added if name.upper().removeprefix("CAP_") in _HOST_CAPABILITIES]


def list_required_labels(spec: api.ServiceSpec) -> dict[str, str]:
    """Return the labels that switch off the backups, the standby and the schedule of a copy."""
    allowed, labels = settings.list_exceptions(spec), dict[str, str]()
    if "backups" not in allowed:
        labels[settings.BACKUP.label] = settings.NO_BACKUP
    if "standby" not in allowed:
        labels[settings.FAILOVER.label] = OFF
    # Without the label, the job would run immediately.
    if "schedules" not in allowed and settings.has_schedule(spec):
        labels[settings.SCHEDULE.label] = settings.SCHEDULE.default
    return labels


def keep_isolated(view: View, spec: api.ServiceSpec, old_spec: api.ServiceSpec | None) -> None:
    """Pass isolation on to a new spec, in place. Then do what `check_spec` does."""
    _keep_source(view, spec, old_spec or api.ServiceSpec())
    spec.isolated |= old_spec.isolated if old_spec else is_isolated(view, project_of(spec))
    if spec.data_from:
        spec.isolated = True
        for label, value in list_required_labels(spec).items():
            spec.annotations.labels.setdefault(label, value)
    for reference in spec.task.networks if spec.isolated else ():
        reference.implicit = False  # A node without networks would skip such a network.
    check_spec(view, spec)


def _keep_source(view: View, spec: api.ServiceSpec, old: api.ServiceSpec) -> None:
    """Give a spec its stack's source. `stack rm` would delete a stack that passed for a preview."""
    stack = project_of(spec)
    if old.data_from and stack != project_of(old):
        raise FailedPrecondition(
            f"Service {old.annotations.name} can't leave the preview {project_of(old)}."
        )
    if source := old.data_from or find_source(view, stack):
        spec.data_from = source
    elif spec.data_from:
        check_unused(view, stack, spec.data_from)


def check_unused(view: View, stack: str, source: str) -> None:
    """Raise FailedPrecondition if a stack that is no preview has services or data."""
    if not stack or view.services_of_stack(stack) or rows.of_owner(view, stack):
        raise FailedPrecondition(
            f"Stack {stack} already has services or data, and isn't a preview of {source}. Choose "
            "another name for the preview."
        )


def check_spec(view: View, spec: api.ServiceSpec) -> None:
    """Raise FailedPrecondition if an isolated service could reach the outside."""
    if not (spec.isolated and (opening := next(_list_openings(view, spec), ""))):
        return
    if spec.data_from:
        raise FailedPrecondition(
            f"Stack {project_of(spec)} is a preview with the data of {spec.data_from}, so it can't "
            f"have {opening}. Leave that out. The label {settings.PREVIEW_ALLOW.label} makes some "
            "exceptions (docs/how-to/previews.md)."
        )
    raise FailedPrecondition(
        f"Stack {project_of(spec)} is an isolated copy with the original's secrets, so it "
        f"can't have {opening}. Leave that out, or remove the copy and restore it again with "
        "--allow-outbound."
    )


def _list_openings(view: View, spec: api.ServiceSpec) -> Iterator[str]:
    container, may_leave = spec.task.container, "outbound" in settings.list_exceptions(spec)
    if not spec.task.networks:
        yield "a service on the default network"
    for reference in (one for one in spec.task.networks if one.network_id != NONE):
        network = (view.get(api.Network, reference.network_id) or api.Network()).spec
        is_own = stack_of(network.annotations.labels) == project_of(spec)
        if not (is_own and (network.internal or may_leave)):
            yield f"the network {reference.network_name}"
    if spec.data_from:
        yield from _list_openings_of_preview(view, spec)
    elif spec.endpoint.ports or spec.domains:
        yield "published ports or domains"
    for mount in container.mounts:
        is_elsewhere = mount.type == api.MOUNT_TYPE_BIND or mount.volume_driver not in ("", "local")
        is_elsewhere |= bool(mount.volume_options)
        if may_have_sockets(mount) or (is_elsewhere and not mount.read_only):
            yield f"the mount of {mount.source or mount.target}"
    yield from (f"the setting {name}" for name in HOST_FIELDS if getattr(container, name))
    if sends_logs(spec.task):
        yield f"the log driver {spec.task.log_driver.name}"


def _list_openings_of_preview(view: View, spec: api.ServiceSpec) -> Iterator[str]:
    """Yield what a conversion would have left out. `preview_domains.py` checks the domains."""
    stack, labels, container = project_of(spec), spec.annotations.labels, spec.task.container
    if spec.endpoint.ports and "ports" not in settings.list_exceptions(spec):
        yield "published ports"
    for port in (one.published_port for one in spec.endpoint.ports if one.published_port):
        yield f"the fixed port number {port}"
    for label, value in list_required_labels(spec).items():
        if labels.get(label) != value:
            yield f"the label {label}={labels.get(label)}"
    yield from (f"the label {key[:200]}" for found in list_proxy_labels(spec) for key in found)
    if CONTAINER_NAME_LABEL in labels:
        yield "a container name"
    yield from (f"the capability {name}" for name in list_host_capabilities(container))
    for name in (mount.source for mount in container.mounts if is_named_volume(mount)):
        is_own = name.startswith(f"{stack}_") or is_anonymous_name(name)
        if not is_own or any(row.owner.name != stack for row in rows.with_volume(view, name)):
            yield f"the volume {name}, which isn't its own"
