"""Validate a container's image, environment, mounts, health check and limits."""

import re
from collections.abc import Iterable

from swarm import api
from swarm.manager.core.controlapi.annotations import check_labels
from swarm.manager.core.controlapi.images.images import parse_reference
from swarm.manager.core.errors import InvalidRequest, apply_rule
from swarm.model.containers import templated_values
from swarm.model.containers.devices import ALL_DEVICES, check_device
from swarm.model.containers.signals import signal_number
from swarm.model.networks.networks import HOST_GATEWAY, is_ip_address
from swarm.model.services.placeholders import check_placeholders
from swarm.model.stacks.project_files import is_files_image
from swarm.model.volumes import check_tmpfs_options

_CAPABILITY = re.compile(r"[A-Z0-9_]+", re.IGNORECASE)
_SPACE_OR_NUL = re.compile(r"[\s\0]")
_PROPAGATIONS = ("", "rprivate", "private", "rshared", "shared", "rslave", "slave")
_HEALTH_TESTS = ("NONE", "CMD", "CMD-SHELL")
_OOM_SCORE_ADJ_MAX = 1000
# This is Docker's minimum for health check durations. Zero selects the default.
_HEALTH_DURATION_MIN_NS = 1_000_000
# The node checks the result of a template, because it expands the template for each task.
_TEMPLATE = "{{"


def check(spec: api.ServiceSpec) -> None:
    container = spec.task.container
    _check_image(container.image)
    check_labels("container labels", container.labels)
    for entry in container.env:
        apply_rule(templated_values.check_variable, entry)
    _check_mounts(container.mounts)
    _check_identity(container)
    _check_stop(container)
    _check_health(container.health_check)
    _check_names(container.hosts, container.dns)
    _check_limits(container)
    _check_devices(container)
    _check_privileges(container.privileges)
    apply_rule(check_placeholders, spec)


def _check_image(image: str) -> None:
    if not image:
        raise InvalidRequest("image reference must be provided")
    parse_reference(image)


def _check_mounts(mounts: Iterable[api.Mount]) -> None:
    targets: dict[str, None] = {}
    for mount in mounts:
        _check_mount(mount)
        target = mount.target.rstrip("/") or "/"
        if target in targets:
            raise InvalidRequest(f"duplicate mount point: {mount.target}")
        targets[target] = None


def _check_mount(mount: api.Mount) -> None:
    if not mount.target:
        raise InvalidRequest("A mount needs a target, such as target=/PATH/IN/CONTAINER.")
    if not mount.target.startswith(_TEMPLATE):
        apply_rule(templated_values.check_mount_target, mount.target)
    if mount.type == api.MOUNT_TYPE_BIND and not mount.source.startswith(_TEMPLATE):
        apply_rule(templated_values.check_bind_source, mount.source)
    if mount.type == api.MOUNT_TYPE_TMPFS and mount.source:
        raise InvalidRequest(f"tmpfs mount {mount.target} can't have a source")
    if mount.type == api.MOUNT_TYPE_IMAGE and not (
        mount.read_only and is_files_image(mount.source)
    ):
        raise InvalidRequest(f"Mount {mount.target} can't show an image. Use a volume or a folder.")
    if mount.bind_propagation not in _PROPAGATIONS:
        raise InvalidRequest(
            f"mount {mount.target}: bind propagation '{mount.bind_propagation}' is invalid: "
            f"use one of {', '.join(_PROPAGATIONS[1:])}"
        )
    if mount.tmpfs_size_bytes < 0:
        raise InvalidRequest(f"mount {mount.target}: tmpfs-size cannot be negative")
    apply_rule(check_tmpfs_options, mount)
    apply_rule(templated_values.check_subpath, mount)


def _check_identity(container: api.ContainerSpec) -> None:
    if container.hostname and _TEMPLATE not in container.hostname:
        apply_rule(templated_values.check_hostname, container.hostname)
    for what, value in (("user", container.user), *(("group", g) for g in container.groups)):
        if _SPACE_OR_NUL.search(value):
            raise InvalidRequest(f"invalid {what} '{value}': it can't contain spaces")
    if "" in container.groups:
        raise InvalidRequest("A group has no name.")
    if container.dir and not container.dir.startswith(("/", _TEMPLATE)):
        raise InvalidRequest(
            f"the working directory '{container.dir}' is invalid, it needs to be an absolute path"
        )


def _check_stop(container: api.ContainerSpec) -> None:
    if container.stop_signal:
        apply_rule(signal_number, container.stop_signal)
    if container.stop_grace_period_ns < 0:
        raise InvalidRequest("stop-grace-period cannot be negative")


def _check_health(health: api.HealthCheck) -> None:
    if health.test and health.test[0] not in _HEALTH_TESTS:
        raise InvalidRequest(
            f"unknown type of health check '{health.test[0]}'. Use {', '.join(_HEALTH_TESTS)}."
        )
    if len(health.test) == 1 and health.test[0] != "NONE":
        raise InvalidRequest(f"health check {health.test[0]} needs a command")
    for name, duration_ns in (
        ("interval", health.interval_ns),
        ("timeout", health.timeout_ns),
        ("start-period", health.start_period_ns),
        ("start-interval", health.start_interval_ns),
    ):
        if duration_ns and duration_ns < _HEALTH_DURATION_MIN_NS:
            raise InvalidRequest(f"health-{name} cannot be less than 1ms")


def _check_names(hosts: Iterable[str], dns: api.DnsConfig) -> None:
    for entry in hosts:
        address, *names = entry.split() or [""]
        if not names or not (is_ip_address(address) or address == HOST_GATEWAY):
            raise InvalidRequest(f"Invalid host entry '{entry}'. Write IP NAME [NAME...].")
    for nameserver in dns.nameservers:
        if not is_ip_address(nameserver):
            raise InvalidRequest(f"invalid DNS server '{nameserver}': it must be an IP address")


def _check_limits(container: api.ContainerSpec) -> None:
    for capability in (*container.capability_add, *container.capability_drop):
        if not _CAPABILITY.fullmatch(capability):
            raise InvalidRequest(
                f"Invalid capability '{capability}'. Use a name such as NET_ADMIN."
            )
    if "" in container.sysctls:
        raise InvalidRequest("A sysctl has no name. Write NAME=VALUE.")
    for ulimit in container.ulimits:
        _check_ulimit(ulimit)
    if abs(container.oom_score_adj) > _OOM_SCORE_ADJ_MAX:
        raise InvalidRequest(
            f"oom-score-adj {container.oom_score_adj} is out of range (-{_OOM_SCORE_ADJ_MAX} "
            f"to {_OOM_SCORE_ADJ_MAX})"
        )


def _check_ulimit(ulimit: api.Ulimit) -> None:
    if not ulimit.name:
        raise InvalidRequest("A ulimit has no name. Write NAME=SOFT[:HARD].")
    unlimited = -1
    if ulimit.hard != unlimited and (ulimit.soft > ulimit.hard or ulimit.soft == unlimited):
        raise InvalidRequest(
            f"ulimit {ulimit.name}: soft limit must be less than or equal to hard limit: "
            f"{ulimit.soft} > {ulimit.hard}"
        )


def _check_devices(container: api.ContainerSpec) -> None:
    for device in container.devices:
        apply_rule(check_device, device)
    for request in container.device_requests:
        if request.count < ALL_DEVICES or (request.count and request.device_ids):
            raise InvalidRequest("Request devices either by a count or by their ids.")
        if not (request.driver or request.capabilities):
            raise InvalidRequest("A device request needs a driver or a capability such as gpu.")


def _check_privileges(privileges: api.Privileges) -> None:
    if privileges.seccomp_mode not in ("", "default", "unconfined", "custom"):
        raise InvalidRequest("The seccomp mode must be default, unconfined or custom.")
    if (privileges.seccomp_mode == "custom") != bool(privileges.seccomp_profile):
        raise InvalidRequest("A seccomp profile and the seccomp mode custom need each other.")
    if privileges.apparmor_mode not in ("", "default", "disabled"):
        raise InvalidRequest("The AppArmor mode must be default or disabled.")
