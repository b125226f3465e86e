"""Write deployed services as a Compose file, for a person to read and edit.

The file leaves out defaults, digests and a few rare settings, which edits.py keeps.
Networks, secrets and configs appear as external.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, TypeAlias, TypeVar, cast

from swarm import api
from swarm.compose.specs.domains import DOMAINS_KEY, write_domain
from swarm.compose.specs.service_spec import CONDITIONS
from swarm.compose.yaml_output import dump_plain
from swarm.model.containers.security_options import format_security_options
from swarm.model.docker import enum_names
from swarm.model.networks.names import list_written_aliases
from swarm.model.networks.networks import PREDEFINED, format_host_port
from swarm.model.networks.ports import address_of
from swarm.model.quantities import format_cpus
from swarm.model.quoting import escape_dollars
from swarm.model.services.defaults import FILE_MODE, with_defaults
from swarm.model.services.modes import mode_name, replicas_in
from swarm.model.stacks.stacks import (
    CONTAINER_NAME_LABEL,
    DEFAULT_NETWORK,
    is_internal_label,
    short_name,
    stack_of,
)
from swarm.model.time.durations import format_duration
from swarm.model.volumes import is_named_volume

_Section: TypeAlias = dict[str, Any]
_M = TypeVar("_M", api.RestartPolicy, api.UpdateConfig)

_DEFAULTS = with_defaults(api.ServiceSpec())
_CONDITION_NAMES = {value: name for name, value in CONDITIONS.items()}
_MIB = 1 << 20
_RESTART_BY_CONDITION = {
    api.RESTART_CONDITION_ANY: "always",
    api.RESTART_CONDITION_ON_FAILURE: "on-failure",
    api.RESTART_CONDITION_NONE: "no",
}


def export_stack(name: str, specs: Sequence[api.ServiceSpec]) -> str:
    """Return the YAML text for a stack's services. Their names must begin with the stack's name."""
    writer = _Writer(name, {spec.annotations.name for spec in specs})
    services = {short_name(name, s.annotations.name): writer.write_service(s) for s in specs}
    return dump_plain(_escape_dollars({"services": services} | _section(**writer.declared)))


def export_service(stack: str, spec: api.ServiceSpec) -> dict[str, Any]:
    """Return the keys of one service, without its dependencies."""
    return _Writer(stack, ()).write_service(spec)


class _Writer:
    """Writes services, and collects the top-level declarations that they need."""

    def __init__(self, stack: str, service_names: Collection[str]) -> None:
        self._stack = stack
        self._service_names = service_names
        self.declared: dict[str, _Section] = {
            section: {} for section in ("networks", "volumes", "secrets", "configs")
        }

    def write_service(self, spec: api.ServiceSpec) -> _Section:
        container = spec.task.container
        secrets = [(one.secret_name, one.file) for one in container.secrets]
        configs = [(one.config_name, one.file) for one in container.configs]
        keys = _section(
            container_name=spec.annotations.labels.get(CONTAINER_NAME_LABEL),
            ports=list(map(_write_port, spec.endpoint.ports)),
            **{DOMAINS_KEY: list(map(write_domain, spec.domains))},
            **self._write_networks(spec),
            volumes=list(map(self._write_mount, container.mounts)),
            secrets=[self._write_file("secrets", *one) for one in secrets],
            configs=[self._write_file("configs", *one) for one in configs],
            depends_on={
                short_name(self._stack, one.service_name): _section(
                    condition=_CONDITION_NAMES[one.condition], restart=one.restart
                )
                for one in spec.depends_on
                if one.service_name in self._service_names
            },
            logging=_section(
                driver=spec.task.log_driver.name, options=_sort(spec.task.log_driver.options)
            ),
            memswap_limit=_write_swap_limit(spec.task.resources),
        )
        return _write_container(container) | keys | _write_restart_and_deploy(spec)

    def _declare(self, section: str, name: str, **settings: object) -> str:
        """Declare a network, volume, secret or config, and return its key in the file."""
        # A volume's name may hold a template, which a key can't.
        key = re.sub(r"[^\w.-]", "", short_name(self._stack, name), flags=re.ASCII)
        # Two objects such as "shop_data" and "data" must get different keys.
        while self.declared[section].get(key, {}).get("name", name) != name:
            key += "_"
        self.declared[section][key] = _section(name=name, **settings)
        return key

    def _write_networks(self, spec: api.ServiceSpec) -> _Section:
        container_name = spec.annotations.labels.get(CONTAINER_NAME_LABEL)
        joined: _Section = {}
        for one in spec.task.networks:
            if one.network_id in PREDEFINED:
                return {"network_mode": one.network_id}
            name = one.network_name
            key = (
                DEFAULT_NETWORK if one.implicit else self._declare("networks", name, external=True)
            )
            joined[key] = _section(
                aliases=[
                    alias for alias in list_written_aliases(spec, one) if alias != container_name
                ],
                ipv4_address=one.fixed_address,
                driver_opts=_sort(one.driver_options),
            )
        if not joined:
            return {"network_mode": "bridge"}
        if any(joined.values()):
            return {"networks": joined}
        return {"networks": list(joined)} if list(joined) != [DEFAULT_NETWORK] else {}

    def _write_mount(self, mount: api.Mount) -> str | _Section:
        source = self._declare_volume(mount) if is_named_volume(mount) else mount.source
        options = _section(
            bind=_section(
                propagation=mount.bind_propagation, create_host_path=mount.bind_create_source
            ),
            volume=_section(nocopy=mount.volume_no_copy, subpath=mount.volume_subpath),
            tmpfs=_section(size=mount.tmpfs_size_bytes, mode=mount.tmpfs_mode),
        )
        if is_named_volume(mount) and not options and ":" not in mount.target:
            return f"{source}:{mount.target}{':ro' if mount.read_only else ''}"
        kind = enum_names.MOUNT_TYPE.name_of(mount.type)
        place = _section(type=kind, source=source, target=mount.target, read_only=mount.read_only)
        return place | options

    def _declare_volume(self, mount: api.Mount) -> str:
        name, labels = mount.source, mount.volume_labels
        if stack_of(labels) != self._stack and not mount.volume_options:
            return self._declare("volumes", name, external=True)
        return self._declare(
            "volumes",
            name,
            driver=mount.volume_driver,
            driver_opts=_sort(mount.volume_options),
            labels=_own_labels(labels),
        )

    def _write_file(self, section: str, name: str, file: api.FileTarget) -> str | _Section:
        key = self._declare(section, name, external=True)
        usual_target = f"/{key}" if section == "configs" else key
        options = _section(
            target=file.name != usual_target and file.name,
            uid=file.uid and str(file.uid),
            gid=file.gid and str(file.gid),
        )
        if file.HasField("mode") and file.mode != FILE_MODE:
            options["mode"] = f"0{file.mode:o}"
        return {"source": key} | options if options else key


def _write_container(container: api.ContainerSpec) -> _Section:
    grace_ns = container.stop_grace_period_ns
    has_grace = grace_ns != _DEFAULTS.task.container.stop_grace_period_ns
    variables = (entry.partition("=") for entry in container.env)
    hosts = (line.split() for line in container.hosts)
    privileges = format_security_options(container.privileges)
    has_profile = container.privileges.seccomp_mode == "custom"
    return _section(
        image=container.image.partition("@")[0],
        entrypoint=list(container.command),
        command=list(container.args),
        environment={name: value if equals else None for name, equals, value in variables},
        labels=_own_labels(container.labels),
        hostname=container.hostname,
        working_dir=container.dir,
        user=container.user,
        group_add=list(container.groups),
        tty=container.tty,
        stdin_open=container.open_stdin,
        read_only=container.read_only,
        init=container.init,
        stop_signal=container.stop_signal,
        stop_grace_period=has_grace and format_duration(grace_ns),
        healthcheck=_write_health_check(container.health_check),
        extra_hosts=[f"{name}={address}" for address, *names in hosts for name in names],
        dns=list(container.dns.nameservers),
        dns_search=list(container.dns.search),
        dns_opt=list(container.dns.options),
        sysctls=_sort(container.sysctls),
        ulimits={one.name: {"soft": one.soft, "hard": one.hard} for one in container.ulimits},
        cap_add=list(container.capability_add),
        cap_drop=list(container.capability_drop),
        # A custom profile would have to be a file.
        security_opt=[
            option for option in privileges if not (has_profile and "seccomp=" in option)
        ],
        privileged=container.privileged,
        pid=container.host_pid and "host",
        ipc=container.host_ipc and "host",
        devices=[
            _section(source=one.source, target=one.target, permissions=one.permissions)
            for one in container.devices
        ],
    )


def _write_health_check(check: api.HealthCheck) -> _Section:
    kind, *words = check.test or [""]
    return _section(
        test=words[0] if kind == "CMD-SHELL" and len(words) == 1 else list(check.test),
        interval=_write_duration(check.interval_ns),
        timeout=_write_duration(check.timeout_ns),
        retries=check.retries,
        start_period=_write_duration(check.start_period_ns),
        start_interval=_write_duration(check.start_interval_ns),
    )


def _write_port(port: api.PortConfig) -> str | _Section:
    protocol = enum_names.PROTOCOL.name_of(port.protocol)
    is_of_host = port.publish_mode == api.PUBLISH_MODE_HOST
    if port.name or port.open or is_of_host or not port.published_port:
        return _section(
            name=port.name,
            target=port.target_port,
            published=port.published_port,
            host_ip=address_of(port),
            protocol=protocol,
            mode=enum_names.PUBLISH_MODE.name_of(port.publish_mode),
            **{"x-open": port.open},
        )
    source = format_host_port(address_of(port), port.published_port)
    return f"{source}:{port.target_port}/{protocol}".removesuffix("/tcp")


def _write_restart_and_deploy(spec: api.ServiceSpec) -> _Section:
    """Write `restart_policy` only if unhealthy tasks are replaced, because it asks for that too."""
    deploy, policy = _write_deploy(spec), spec.task.restart
    if not spec.task.container.health_is_advisory:
        condition = {"condition": _write_restart(policy)["condition"]}
        changed = _write_changed(_write_restart, policy, _DEFAULTS.task.restart)
        return {"deploy": deploy | {"restart_policy": condition | changed}}
    restart = _RESTART_BY_CONDITION[policy.condition]
    has_count = policy.max_attempts and policy.condition == api.RESTART_CONDITION_ON_FAILURE
    restart = f"{restart}:{policy.max_attempts}" if has_count else restart
    return {"restart": restart, "deploy": deploy}


def _write_deploy(spec: api.ServiceSpec) -> _Section:
    mode = mode_name(spec).replace(" ", "-")
    deploy = _section(mode=mode != "replicated" and mode)
    if mode.startswith("replicated"):
        deploy["replicas"] = replicas_in(spec)
    task, resources = spec.task, spec.task.resources
    generic = [
        {"discrete_resource_spec": {"kind": one.kind, "value": one.count}}
        for one in resources.reservations.generic
    ]
    return deploy | _section(
        labels=_own_labels(spec.annotations.labels),
        endpoint_mode=spec.endpoint.mode and enum_names.ENDPOINT_MODE.name_of(spec.endpoint.mode),
        placement=_section(
            constraints=list(task.placement.constraints),
            preferences=[{"spread": one.spread_descriptor} for one in task.placement.preferences],
            max_replicas_per_node=task.placement.max_replicas_per_node,
        ),
        resources=_section(
            limits=_write_amounts(resources.limits) | _section(pids=resources.pids_limit),
            reservations=_write_amounts(resources.reservations)
            | _section(generic_resources=generic),
        ),
        update_config=_write_changed(_write_update, spec.update, _DEFAULTS.update),
        rollback_config=_write_changed(_write_update, spec.rollback, _DEFAULTS.rollback),
    )


def _write_swap_limit(resources: api.ResourceRequirements) -> int:
    if not resources.HasField("swap_bytes"):
        return 0
    return -1 if resources.swap_bytes < 0 else resources.limits.memory_bytes + resources.swap_bytes


def _write_amounts(amounts: api.Resources) -> _Section:
    mib, rest = divmod(amounts.memory_bytes, _MIB)
    return _section(
        cpus=amounts.nano_cpus and format_cpus(amounts.nano_cpus),
        memory=str(amounts.memory_bytes) if rest else mib and f"{mib}M",
    )


def _write_restart(policy: api.RestartPolicy) -> _Section:
    return {
        "condition": enum_names.RESTART_CONDITION.name_of(policy.condition),
        "delay": format_duration(policy.delay_ns),
        "max_attempts": policy.max_attempts,
        "window": format_duration(policy.window_ns),
    }


def _write_update(config: api.UpdateConfig) -> _Section:
    return {
        "parallelism": config.parallelism,
        "delay": format_duration(config.delay_ns),
        "order": config.HasField("order") and enum_names.UPDATE_ORDER.name_of(config.order),
        "monitor": format_duration(config.monitor_ns),
        "failure_action": enum_names.FAILURE_ACTION.name_of(config.failure_action),
        # The spec has a 32-bit float, in which 0.1 is 0.10000000149.
        "max_failure_ratio": round(config.max_failure_ratio, 6),
    }


def _write_changed(write: Callable[[_M], _Section], settings: _M, default: _M) -> _Section:
    """Return the keys of a section that don't have their default value."""
    usual = write(default)
    changed = {key: value for key, value in write(settings).items() if value != usual[key]}
    return changed if settings.ByteSize() else {}


def _write_duration(duration_ns: int) -> str:
    return format_duration(duration_ns) if duration_ns else ""


def _own_labels(labels: Mapping[str, str]) -> dict[str, str]:
    hidden = {*filter(is_internal_label, labels), CONTAINER_NAME_LABEL}
    return {key: labels[key] for key in sorted(labels) if key not in hidden}


def _sort(values: Mapping[str, str]) -> dict[str, str]:
    return dict(sorted(values.items()))


def _section(**values: object) -> _Section:
    """Return the keys that have a value."""
    return {key: value for key, value in values.items() if value}


def _escape_dollars(value: object) -> object:
    if isinstance(value, dict):
        return {key: _escape_dollars(item) for key, item in cast("_Section", value).items()}
    if isinstance(value, list):
        return list(map(_escape_dollars, cast("list[object]", value)))
    return escape_dollars(value) if isinstance(value, str) else value
