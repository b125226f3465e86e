"""Builds and updates service specs from command-line flags.

The `flags` argument holds the parsed values, keyed by flag name. An omitted flag is None, or an
empty tuple if it is repeatable. Invalid values and combinations raise CliError.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Any

from swarm import api
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.input_files import read_text
from swarm.cli.service import merge
from swarm.cli.service.flags import CREATE, FLAGS, UPDATE, Flag, ListFlag
from swarm.cli.service.port_flag import PortRange
from swarm.cli.service.values import effective_capabilities, to_map, updated_capabilities
from swarm.client.operations.services import scale_to
from swarm.model.containers.security_options import parse_security_options
from swarm.model.docker.enum_names import PROTOCOL
from swarm.model.docker.json_values import ApiError
from swarm.model.networks.domains import (
    check_domains,
    choose_port,
    hand_down_protections,
    location_of,
)
from swarm.model.networks.ports import format_port_range, group_ports
from swarm.model.services import defaults

Flags = Mapping[str, Any]
_NO_REPLICAS = "replicas can only be used with replicated or replicated-job mode"


def create_spec(flags: Flags, image: str, command: Sequence[str]) -> api.ServiceSpec:
    """Build a service spec from the arguments of `service create`."""
    # Like Docker's CLI, always send `init` and these sections of the spec, even if empty.
    task = api.TaskSpec(
        container=api.ContainerSpec(image=image, args=command, dns=api.DnsConfig(), init=False),
        resources=api.ResourceRequirements(limits=api.Resources(), reservations=api.Resources()),
        placement=api.Placement(),
    )
    spec = api.ServiceSpec(annotations=api.Annotations(), task=task, endpoint=api.EndpointSpec())
    _set_mode(spec, flags["mode"], flags["replicas"], flags["max_concurrent"])
    apply_flags(spec, flags, CREATE)
    _change_domains(spec, flags["domain"], ())
    return spec


def update_spec(spec: api.ServiceSpec, flags: Flags) -> api.ServiceSpec:
    """Return a copy of `spec` with the flags of `service update` applied."""
    replicas = flags["replicas"]
    new = copy.deepcopy(spec) if replicas is None else scale_to(replicas, _NO_REPLICAS)(spec)
    if flags["max_concurrent"] is not None:
        if not new.HasField("replicated_job"):
            raise CliError("max-concurrent can only be used with replicated-job mode")
        new.replicated_job.max_concurrent = flags["max_concurrent"]
    if flags["force"]:
        new.task.force_update += 1
    apply_flags(new, flags, UPDATE)
    _change_domains(new, flags["domain_add"], flags["domain_rm"])
    return new


def apply_flags(spec: api.ServiceSpec, flags: Flags, command: int) -> None:
    """Apply a command's parsed flags to `spec` in place."""
    _add_default_policies(spec, flags)
    _toggle_health_check(spec.task.container, flags)
    for flag in FLAGS:
        if flag.field and flag.commands & command:
            try:
                _apply_flag(spec, flag, flags, command)
            except ApiError as error:
                raise CliError(str(error)) from None
    if flags["cap_add"] or flags["cap_drop"]:
        add, drop = spec.task.container.capability_add, spec.task.container.capability_drop
        if command == UPDATE:
            add[:], drop[:] = updated_capabilities(add, drop, flags["cap_add"], flags["cap_drop"])
        else:
            add[:], drop[:] = effective_capabilities(flags["cap_add"], flags["cap_drop"])
    if flags["security_opt"]:
        _set_field(spec, "task.container.privileges", _read_privileges(flags["security_opt"]))
    if flags.get("log_driver"):
        options = to_map(flags["log_opt"])
        spec.task.log_driver.CopyFrom(api.LogDriver(name=flags["log_driver"], options=options))
    elif flags.get("log_opt"):
        raise CliError("--log-opt needs --log-driver")


def removals_without_effect(spec: api.ServiceSpec, flags: Flags) -> list[str]:
    """Return the removal flags that match nothing in `spec`, such as "--env-rm A"."""
    absent = set(map(location_of, flags["domain_rm"])) - set(map(location_of, spec.domains))
    unmatched = [f"--domain-rm {name}" for name in sorted(absent)]
    for flag in FLAGS:
        # Skip generic resources, because removing an unknown one already raises an error.
        if isinstance(flag, ListFlag) and flag.commands & UPDATE and flag.key != "generic_resource":
            for value in flags.get(f"{flag.key}_rm", ()):
                new = copy.deepcopy(spec)
                _apply_flag(new, flag, {f"{flag.key}_add": (), f"{flag.key}_rm": (value,)}, UPDATE)
                # The spec shrinks if something was removed. Testing for equality wouldn't work,
                # because applying the flag may also reorder entries.
                if new.ByteSize() >= spec.ByteSize():
                    unmatched.append(f"{flag.names.split()[0]}-rm {_removal_text(value)}")
    return unmatched


def suggest_port_removals(spec: api.ServiceSpec, flags: Flags) -> Iterator[str]:
    """Yield a hint for each --publish-rm that matches nothing, but has the number of a port."""
    current = spec.endpoint.ports
    for removed in flags["publish_rm"]:
        if len(merge.ports(current, (), [removed])) < len(current):
            continue
        numbers = {port.target_port for port in removed}
        meant = (port for port in current if numbers & {port.published_port, port.target_port})
        for port, published, target in group_ports(meant):
            protocol = PROTOCOL.name_of(port.protocol)
            value = f"{target}/{protocol}"
            if port.publish_mode == api.PUBLISH_MODE_HOST:
                value = f"target={target},protocol={protocol},mode=host"
            yield (
                "--publish-rm takes the target port, which is the one in the container. To remove "
                f"{published}:{target}/{protocol}, use --publish-rm {value}"
            )


def _change_domains(
    spec: api.ServiceSpec, added: Sequence[api.Domain], removed: Sequence[api.Domain]
) -> None:
    """Add and remove domains. A name keeps its protections for as long as it has an entry."""
    if not (added or removed):
        return
    old = {location_of(one): copy.deepcopy(one) for one in spec.domains}
    ports = [one.port for one in spec.domains if one.port]
    gone = set(map(location_of, removed))
    domain_by_location = {key: one for key, one in old.items() if key not in gone}
    try:
        for new in added:
            key, empty = location_of(new), api.Domain(name=new.name, path=new.path)
            domain = domain_by_location[key] = old.get(key, empty)
            domain.redirect, domain.skips_checks = new.redirect, False
            # Only an entry that is also removed loses these options.
            domain.strip_path = new.strip_path or (domain.strip_path and key not in gone)
            domain.open = new.open or (domain.open and key not in gone)
            if new.redirect or new.port:
                domain.port = new.port
            elif not domain.port:
                domain.port = choose_port(spec, key, ports)
        del spec.domains[:]
        spec.domains.extend(domain_by_location[key] for key in sorted(domain_by_location))
        hand_down_protections(old.values(), spec.domains)
        check_domains(spec)
    except ValueError as error:
        raise CliError(str(error)) from None


def _apply_flag(spec: api.ServiceSpec, flag: Flag, flags: Flags, command: int) -> None:
    if not isinstance(flag, ListFlag):
        if flags[flag.key] is not None:
            _set_field(spec, flag.field, flag.convert(flags[flag.key]))
    elif command == UPDATE:
        added, removed = flags[f"{flag.key}_add"], flags[f"{flag.key}_rm"]
        if added or removed:
            _set_field(spec, flag.field, flag.update(attrgetter(flag.field)(spec), added, removed))
    elif flags[flag.key]:
        _set_field(spec, flag.field, flag.convert(flags[flag.key]), append=True)


def _set_field(spec: api.ServiceSpec, path: str, value: Any, *, append: bool = False) -> None:
    """Set the scalar, list, map or message field at a dotted path. None clears the field."""
    parent_path, _, name = path.rpartition(".")
    parent: Any = attrgetter(parent_path)(spec) if parent_path else spec
    patch = parent.__class__(**{name: value})
    if not append:
        parent.ClearField(name)
    parent.MergeFrom(patch)


def _read_privileges(options: Sequence[str]) -> api.Privileges | None:
    try:
        privileges = parse_security_options(filter(None, options), _read_profile)
    except ValueError as error:
        raise CliError(str(error)) from None
    return privileges if privileges.ByteSize() else None


def _read_profile(path: str) -> bytes:
    return read_text(path, "seccomp profile").encode()


def _any_given(flags: Flags, prefix: str) -> bool:
    return any(key.startswith(prefix) and value is not None for key, value in flags.items())


def _add_default_policies(spec: api.ServiceSpec, flags: Flags) -> None:
    """Add defaults for a restart, update or rollback policy that the spec lacks.

    A policy is only added if one of its flags was given.
    """
    if _any_given(flags, "restart_") and not spec.task.HasField("restart"):
        spec.task.restart.delay_ns = defaults.RESTART_DELAY_NS
    for name in ("update", "rollback"):
        if _any_given(flags, f"{name}_") and not spec.HasField(name):
            config: api.UpdateConfig = getattr(spec, name)
            config.parallelism = defaults.UPDATE_PARALLELISM
            config.monitor_ns = defaults.UPDATE_MONITOR_NS


def _toggle_health_check(container: api.ContainerSpec, flags: Flags) -> None:
    """Disable the health check for --no-healthcheck, or re-enable it for a --health-* flag."""
    configured, disabled = _any_given(flags, "health_"), flags["no_healthcheck"]
    if disabled:
        if configured:
            raise CliError("--no-healthcheck conflicts with --health-* options")
        container.health_check.CopyFrom(api.HealthCheck(test=["NONE"]))
    elif (configured or disabled is False) and list(container.health_check.test) == ["NONE"]:
        del container.health_check.test[:]


def _set_mode(
    spec: api.ServiceSpec, mode: str | None, replicas: int | None, max_concurrent: int | None
) -> None:
    """Set a new service's mode. Raise CliError if it conflicts with a flag like --replicas."""
    if max_concurrent is not None and mode != "replicated-job":
        raise CliError("max-concurrent can only be used with replicated-job mode")
    if replicas is not None and mode in ("global", "global-job"):
        raise CliError("replicas can only be used with replicated or replicated-job mode")
    match mode or "replicated":
        case "replicated":
            spec.replicated.replicas = defaults.REPLICAS if replicas is None else replicas
        case "global":
            spec.global_service.SetInParent()
        case "replicated-job":
            total = defaults.REPLICAS if replicas is None else replicas
            spec.replicated_job.total_completions = total
            spec.replicated_job.max_concurrent = max_concurrent or total
        case "global-job":
            spec.global_job.SetInParent()
        case _:
            raise CliError(f"Unknown mode: {mode}, only replicated and global supported")


def _removal_text(value: str | tuple[str, str] | PortRange) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, PortRange):
        targets = format_port_range(value.targets[0], value.targets[-1])
        return f"{targets}/{PROTOCOL.name_of(value.settings.protocol)}"
    host, address = value
    return f"{host}:{address}" if address else host
