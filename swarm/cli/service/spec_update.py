"""From a spec and the flags of `service update` to the new spec. Pure.

The arithmetic is docker/cli's (cli/command/service/update.go), lists sorted where it sorts them;
variables keep their order.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, MutableMapping, Sequence
from typing import Any, TypeVar

from swarm import api
from swarm.cli.service.spec import (
    Flags,
    SpecError,
    apply_endpoint_mode,
    apply_health,
    apply_log_driver,
    apply_restart,
    apply_scalars,
    apply_swap,
    apply_update,
)
from swarm.cli.service.values import to_map, updated_capabilities
from swarm.model.docker.words import PROTOCOL, PUBLISH_MODE
from swarm.model.file_target import target_path

_Reference = TypeVar("_Reference", api.SecretReference, api.ConfigReference)


def update_spec(spec: api.ServiceSpec, flags: Flags) -> api.ServiceSpec:
    """A changed copy of `spec`. Raises SpecError."""
    new = api.ServiceSpec()
    new.CopyFrom(spec)
    _update_map(new.annotations.labels, flags["label_add"], flags["label_rm"])
    _update_container(new.task.container, flags)
    _update_task(new.task, flags)
    if flags["replicas"] is not None:
        new.CopyFrom(with_replicas(new, flags["replicas"]))
    if flags["max_concurrent"] is not None:
        if not new.HasField("replicated_job"):
            raise SpecError("max-concurrent can only be used with replicated-job mode")
        new.replicated_job.max_concurrent = flags["max_concurrent"]
    apply_update(new, "update", flags)
    apply_update(new, "rollback", flags)
    apply_endpoint_mode(new, flags)
    if flags["publish_add"] or flags["publish_rm"]:
        ports = _updated_ports(new.endpoint.ports, flags["publish_add"], flags["publish_rm"])
        del new.endpoint.ports[:]
        new.endpoint.ports.extend(ports)
    return new


def removals_without_effect(spec: api.ServiceSpec, flags: Flags) -> list[str]:
    """Return the `--*-rm` flags that name nothing in `spec`, as a user types them: "--env-rm A".

    Docker's client ignores such a flag.
    """
    no_flags = {
        name: () if isinstance(value, tuple | list) else None for name, value in flags.items()
    }
    removals = [
        (name, value)
        for name, values in flags.items()
        if name.endswith("_rm") and name != "generic_resource_rm"  # refused by `update_spec`
        for value in values
    ]
    return [
        f"--{name.replace('_', '-')} {_removal_text(value)}"
        for name, value in removals
        # A removal makes the spec shorter. To compare the specs isn't enough: lists get sorted.
        if update_spec(spec, {**no_flags, name: (value,)}).ByteSize() >= spec.ByteSize()
    ]


def _removal_text(value: str | tuple[str, str] | list[api.PortConfig]) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, list):
        return ",".join(f"{port.target_port}/{PROTOCOL.name_of(port.protocol)}" for port in value)
    host, address = value
    return f"{host}:{address}" if address else host


def with_replicas(spec: api.ServiceSpec, replicas: int) -> api.ServiceSpec:
    """`spec` with another number of replicas, of a job: completions. Raises SpecError for a
    global service or job."""
    new = api.ServiceSpec()
    new.CopyFrom(spec)
    if spec.HasField("replicated_job"):
        new.replicated_job.total_completions = replicas
    elif spec.HasField("replicated"):
        new.replicated.replicas = replicas
    else:
        raise SpecError("replicas can only be used with replicated or replicated-job mode")
    return new


def _update_container(container: api.ContainerSpec, flags: Flags) -> None:
    _update_map(container.labels, flags["container_label_add"], flags["container_label_rm"])
    if flags["image"] is not None:
        container.image = flags["image"]
    if flags["args"] is not None:
        container.args[:] = flags["args"]
    if flags["entrypoint"] is not None:
        container.command[:] = flags["entrypoint"]
    container.env[:] = _updated_env(container.env, flags["env_add"], flags["env_rm"])
    apply_scalars(container, flags)
    apply_health(container, flags)
    _update_mounts(container, flags["mount_add"], flags["mount_rm"])
    _update_files(container, flags)
    _update_list(container.groups, flags["group_add"], flags["group_rm"])
    if flags["host_add"] or flags["host_rm"]:
        container.hosts[:] = _updated_hosts(container.hosts, flags["host_add"], flags["host_rm"])
    _update_list(container.dns.nameservers, flags["dns_add"], flags["dns_rm"])
    _update_list(container.dns.search, flags["dns_search_add"], flags["dns_search_rm"])
    _update_list(container.dns.options, flags["dns_option_add"], flags["dns_option_rm"])
    _update_map(container.sysctls, flags["sysctl_add"], flags["sysctl_rm"])
    if flags["cap_add"] or flags["cap_drop"]:
        add, drop = updated_capabilities(
            container.capability_add, container.capability_drop, flags["cap_add"], flags["cap_drop"]
        )
        container.capability_add[:] = add
        container.capability_drop[:] = drop
    if flags["ulimit_add"] or flags["ulimit_rm"]:
        ulimits = {u.name: u for u in (*container.ulimits, *flags["ulimit_add"])}
        kept = [ulimits[name] for name in sorted(ulimits) if name not in flags["ulimit_rm"]]
        del container.ulimits[:]
        container.ulimits.extend(kept)


def _update_task(task: api.TaskSpec, flags: Flags) -> None:
    limits = {"nano_cpus": flags["limit_cpu"], "memory_bytes": flags["limit_memory"]}
    reserved = {"nano_cpus": flags["reserve_cpu"], "memory_bytes": flags["reserve_memory"]}
    for resources, values in (("limits", limits), ("reservations", reserved)):
        for field, value in values.items():
            if value is not None:
                setattr(getattr(task.resources, resources), field, value)
    apply_swap(task.resources, flags)
    _update_generic(task, flags)
    if flags["limit_pids"] is not None:
        task.resources.pids_limit = flags["limit_pids"]
    apply_restart(task, flags)
    apply_log_driver(task, flags)
    _update_placement(task.placement, flags)
    if flags["force"]:
        task.force_update += 1


def _update_generic(task: api.TaskSpec, flags: Flags) -> None:
    """Added ones replace those of their kind; removed by kind, whatever the count."""
    added, removed = flags["generic_resource_add"], flags["generic_resource_rm"]
    if not added and not removed:
        return
    reserved = {g.kind: g for g in (*task.resources.reservations.generic, *added)}
    gone = {text.partition("=")[0] for text in removed}
    unknown = sorted(gone - set(reserved))
    if unknown:
        raise SpecError(f"the service doesn't reserve a generic resource '{unknown[0]}'")
    kept = [generic for kind, generic in reserved.items() if kind not in gone]
    del task.resources.reservations.generic[:]
    task.resources.reservations.generic.extend(kept)


def _update_placement(placement: api.Placement, flags: Flags) -> None:
    _update_list(placement.constraints, flags["constraint_add"], flags["constraint_rm"])
    if flags["placement_pref_add"] or flags["placement_pref_rm"]:
        removed = set(flags["placement_pref_rm"])
        kept = [p.spread_descriptor for p in placement.preferences]
        spreads = [s for s in kept if s not in removed] + list(flags["placement_pref_add"])
        del placement.preferences[:]
        placement.preferences.extend(api.PlacementPreference(spread_descriptor=s) for s in spreads)
    if flags["replicas_max_per_node"] is not None:
        placement.max_replicas_per_node = flags["replicas_max_per_node"]


def _update_map(
    field: MutableMapping[str, str], added: Iterable[str], removed: Iterable[str]
) -> None:
    field.update(to_map(added))
    for key in removed:
        field.pop(key, None)


def _update_list(field: Any, added: Sequence[str], removed: Sequence[str]) -> None:
    """Without what is `removed`, without doubles, sorted. Untouched without flags."""
    if added or removed:
        field[:] = sorted({*field, *added} - {*removed})


def _updated_hosts(
    hosts: Iterable[str], added: Sequence[str], removed: Collection[tuple[str, str]]
) -> list[str]:
    """Lines "IP NAME [NAME...]" in their order: of a name's addresses the first one counts. What is
    removed makes room for what is added."""
    kept: list[str] = []
    for line in hosts:
        address, *names = line.split()
        left = [n for n in names if not {(n, ""), (n, address)} & {*removed}]
        if left:
            kept.append(" ".join([address, *left]))
    return list(dict.fromkeys([*kept, *added]))


def _updated_env(env: Iterable[str], added: Iterable[str], removed: Sequence[str]) -> list[str]:
    variables = {variable.partition("=")[0]: variable for variable in (*env, *added)}
    return [text for name, text in variables.items() if name not in removed]


def _update_mounts(
    container: api.ContainerSpec, added: Sequence[api.Mount], removed: Sequence[str]
) -> None:
    if not added and not removed:
        return
    targets = [mount.target for mount in added]
    if len(set(targets)) < len(targets):
        raise SpecError("duplicate mount target")
    mounts = {mount.target: mount for mount in (*container.mounts, *added)}
    gone = {target.rstrip("/") for target in removed}
    kept = [mount for target, mount in mounts.items() if target.rstrip("/") not in gone]
    kept.sort(key=lambda mount: (mount.source, mount.target))
    del container.mounts[:]
    container.mounts.extend(kept)


def _update_files(container: api.ContainerSpec, flags: Flags) -> None:
    """Managers refuse an added file whose target is taken."""
    secrets = _without_files(container.secrets, flags["secret_rm"])
    configs = _without_files(container.configs, flags["config_rm"])
    del container.secrets[:]
    del container.configs[:]
    container.secrets.extend((*secrets, *flags["secret_add"]))
    container.configs.extend((*configs, *flags["config_add"]))


def _without_files(references: Iterable[_Reference], removed: Iterable[str]) -> list[_Reference]:
    """Remove secrets or configs by their name, as Docker does. A text that is none of the names is
    an id or a target."""
    left = list(references)
    for text in removed:
        gone = [r for r in left if text == _name_and_id(r)[0]] or [
            r for r in left if text in (_name_and_id(r)[1], r.file.name, target_path(r))
        ]
        left = [reference for reference in left if reference not in gone]
    return left


def _name_and_id(reference: api.SecretReference | api.ConfigReference) -> tuple[str, str]:
    if isinstance(reference, api.SecretReference):
        return reference.secret_name, reference.secret_id
    return reference.config_name, reference.config_id


def _updated_ports(
    ports: Iterable[api.PortConfig],
    added: Sequence[Sequence[api.PortConfig]],
    removed: Sequence[Sequence[api.PortConfig]],
) -> list[api.PortConfig]:
    """Removed are those with the protocol, target and mode of a removal."""
    gone = {_target(port) for group in removed for port in group}
    kept = [port for port in ports if _target(port) not in gone]
    together = {_port_text(port): port for port in kept}
    for port in (port for group in added for port in group):
        together.setdefault(_port_text(port), port)
    return [together[text] for text in sorted(together)]


def _target(port: api.PortConfig) -> tuple[int, int, int]:
    return port.protocol, port.target_port, port.publish_mode


def _port_text(port: api.PortConfig) -> str:
    protocol, mode = PROTOCOL.name_of(port.protocol), PUBLISH_MODE.name_of(port.publish_mode)
    return f"{port.published_port}:{port.target_port}/{protocol}/{mode}"
