"""Applies Compose's `deploy` section and legacy keys like `mem_limit` to a spec."""

from __future__ import annotations

from collections.abc import Callable

from swarm import api
from swarm.compose.errors import ComposeError
from swarm.compose.specs.fields import Fields
from swarm.compose.specs.host_access import parse_device_request
from swarm.compose.tree import Mapping, Scalar, at_path
from swarm.model.docker import enum_names
from swarm.model.docker.restart import parse_restart
from swarm.model.networks.ports import is_server
from swarm.model.quantities import parse_bytes, parse_cpus, quota_to_nano_cpus
from swarm.model.services import defaults
from swarm.model.services.modes import drop_inapplicable_settings, is_job

DEPLOY_PATH_BY_LEGACY_KEY: dict[str, tuple[str, ...]] = {
    "scale": ("deploy", "replicas"),
    "cpus": ("deploy", "resources", "limits", "cpus"),
    "mem_limit": ("deploy", "resources", "limits", "memory"),
    "mem_reservation": ("deploy", "resources", "reservations", "memory"),
    "pids_limit": ("deploy", "resources", "limits", "pids"),
}
# Parsers for resource amounts, so that "512m" and "512M" compare as equal.
_AMOUNTS: dict[str, Callable[[str], int]] = {
    "cpus": parse_cpus,
    "mem_limit": parse_bytes,
    "mem_reservation": parse_bytes,
}
_MICROSECONDS_MAX = 2**32 - 1
# Docker Compose takes the same words for `restart` and for a policy's condition.
_RESTART_BY_CONDITION = {"any": "always", "none": "no"}
_CONDITIONS = enum_names.RESTART_CONDITION.by_name | {
    "always": api.RESTART_CONDITION_ANY,
    "unless-stopped": api.RESTART_CONDITION_ANY,
    "no": api.RESTART_CONDITION_NONE,
}
_MODES = {m: m for m in ("replicated", "global", "replicated-job", "global-job")}


def apply_restart(task: api.TaskSpec, fields: Fields) -> None:
    """Set a task's restart policy from the `restart` key. Raise ComposeError if it is invalid."""
    if not (written := fields.text("restart").lower()):
        return
    try:
        task.restart.CopyFrom(parse_restart(_RESTART_BY_CONDITION.get(written, written)))
    except ValueError as error:
        raise fields.error("restart", f"is {written}: {error}") from None


def apply_default_restart(spec: api.ServiceSpec, service: Mapping, *, completes: bool) -> None:
    """Give a finished spec a restart policy if its file names none.

    `service` is the file's entry. `completes` means that other services wait for this one to
    finish. Whatever the policy, a task is replaced if its node goes down.
    """
    if spec.task.HasField("restart"):
        return
    # As in Swarm, these keys say how many containers must keep running.
    is_counted = any(at_path(service, ("deploy", key)) is not None for key in ("replicas", "mode"))
    if completes and not is_job(spec):
        spec.task.restart.CopyFrom(parse_restart("no"))
    elif completes or not (is_server(spec) or is_job(spec) or is_counted):
        # Without an address, only the exit code tells a crashed server from a finished set-up.
        spec.task.restart.CopyFrom(parse_restart("on-failure"))


def apply_deploy(spec: api.ServiceSpec, fields: Fields) -> None:
    """Apply the `deploy` section and its legacy equivalents, or raise ComposeError."""
    scale = fields.count("scale")
    _apply_old_resources(spec.task, fields)
    deploy = fields.section("deploy")
    _check_legacy_keys(fields)
    if deploy is None:
        spec.replicated.replicas = defaults.REPLICAS if scale is None else scale
    else:
        _apply_section(spec, deploy, scale)
    _apply_fine_limits(spec.task.resources, fields)


def _apply_section(spec: api.ServiceSpec, deploy: Fields, scale: int | None) -> None:
    _apply_mode(spec, deploy, scale)
    spec.annotations.labels.update(deploy.text_map("labels"))
    spec.endpoint.mode = deploy.enum_value("endpoint_mode", enum_names.ENDPOINT_MODE)
    _apply_update(spec.update, deploy.section("update_config"))
    _apply_update(spec.rollback, deploy.section("rollback_config"))
    _apply_resources(spec.task, deploy.section("resources"))
    _apply_restart_policy(spec.task, deploy.section("restart_policy"))
    _apply_placement(spec.task, deploy.section("placement"))
    drop_inapplicable_settings(spec)


def _check_legacy_keys(fields: Fields) -> None:
    """Raise ComposeError if a legacy key contradicts its equivalent under `deploy`."""
    for key, path in DEPLOY_PATH_BY_LEGACY_KEY.items():
        older, newer = fields.node.get(key), at_path(fields.node, path)
        if not isinstance(older, Scalar) or not isinstance(newer, Scalar):
            continue
        if _parse_amount(key, older.text) != _parse_amount(key, newer.text):
            raise fields.error(
                key, f"is {older.text}, but {'.'.join(path)} is {newer.text}. Use only one of them."
            )


def _parse_amount(key: str, text: str) -> int | str:
    try:
        return _AMOUNTS[key](text) if key in _AMOUNTS else text
    except ValueError:
        return text  # An invalid value is reported later, when the service spec is built.


def _apply_mode(spec: api.ServiceSpec, deploy: Fields, scale: int | None) -> None:
    mode = deploy.one_of("mode", _MODES) or "replicated"
    replicas = deploy.count("replicas")
    if replicas is not None and mode.startswith("global"):
        raise deploy.error("replicas", f"can't be used with mode {mode}")
    count = replicas if replicas is not None else scale
    count = defaults.REPLICAS if count is None else count
    match mode:
        case "replicated":
            spec.replicated.replicas = count
        case "global":
            spec.global_service.SetInParent()
        case "replicated-job":
            spec.replicated_job.total_completions = count
            spec.replicated_job.max_concurrent = count
        case _:
            spec.global_job.SetInParent()


def _apply_update(config: api.UpdateConfig, fields: Fields | None) -> None:
    if fields is None:
        return
    parallelism, monitor = fields.count("parallelism"), fields.duration_ns("monitor")
    config.parallelism = defaults.UPDATE_PARALLELISM if parallelism is None else parallelism
    config.delay_ns = fields.duration_ns("delay") or 0
    config.monitor_ns = defaults.UPDATE_MONITOR_NS if monitor is None else monitor
    config.max_failure_ratio = fields.number("max_failure_ratio") or 0
    config.failure_action = fields.enum_value("failure_action", enum_names.FAILURE_ACTION)
    if fields.node.get("order") is not None:
        config.order = fields.enum_value("order", enum_names.UPDATE_ORDER)


def _apply_restart_policy(task: api.TaskSpec, fields: Fields | None) -> None:
    if fields is None:
        return
    policy, delay = task.restart, fields.duration_ns("delay")
    policy.delay_ns = defaults.RESTART_DELAY_NS if delay is None else delay
    policy.max_attempts = fields.count("max_attempts") or 0
    policy.window_ns = fields.duration_ns("window") or 0
    policy.condition = fields.one_of("condition", _CONDITIONS) or api.RESTART_CONDITION_ANY
    # The policy also asks to replace an unhealthy container, unless it forbids restarts.
    task.container.health_is_advisory = policy.condition == api.RESTART_CONDITION_NONE


def _apply_placement(task: api.TaskSpec, fields: Fields | None) -> None:
    if fields is None:
        return
    task.placement.constraints.extend(fields.text_list("constraints"))
    for preference in fields.section_list("preferences"):
        spread = preference.text("spread")
        task.placement.preferences.append(api.PlacementPreference(spread_descriptor=spread))
    task.placement.max_replicas_per_node = fields.count("max_replicas_per_node") or 0


def _apply_resources(task: api.TaskSpec, fields: Fields | None) -> None:
    if fields is None:
        return
    limits, reservations = fields.section("limits"), fields.section("reservations")
    if limits is not None:
        _apply_amounts(task.resources.limits, limits)
        task.resources.pids_limit = limits.integer("pids") or task.resources.pids_limit
    if reservations is None:
        return
    _apply_amounts(task.resources.reservations, reservations)
    requests = reservations.section_list("devices")
    task.container.device_requests.extend(map(parse_device_request, requests))
    for generic in reservations.section_list("generic_resources"):
        discrete = generic.section("discrete_resource_spec")
        if discrete is None:
            continue
        count = discrete.integer("value")
        if count is None:
            raise ComposeError(discrete.node.place, f"{discrete.path} needs a value")
        task.resources.reservations.generic.append(
            api.GenericResource(kind=discrete.text("kind"), count=count)
        )


def _apply_amounts(amounts: api.Resources, fields: Fields) -> None:
    amounts.nano_cpus = fields.nano_cpus("cpus") or amounts.nano_cpus
    amounts.memory_bytes = fields.size_bytes("memory") or amounts.memory_bytes


def _apply_old_resources(task: api.TaskSpec, fields: Fields) -> None:
    """Apply the resource keys of Compose version 2, which `deploy.resources` overrides."""
    task.resources.limits.nano_cpus = fields.nano_cpus("cpus") or 0
    task.resources.limits.memory_bytes = fields.size_bytes("mem_limit") or 0
    task.resources.reservations.memory_bytes = fields.size_bytes("mem_reservation") or 0
    task.resources.pids_limit = fields.integer("pids_limit") or 0


def _apply_fine_limits(resources: api.ResourceRequirements, fields: Fields) -> None:
    """Apply the limits that `deploy.resources` doesn't have."""
    limits = resources.limits
    quota_us = fields.integer("cpu_quota", -1, _MICROSECONDS_MAX) or 0
    by_quota = quota_to_nano_cpus(quota_us, fields.count("cpu_period", _MICROSECONDS_MAX) or 0)
    limits.nano_cpus = min(filter(None, (limits.nano_cpus, by_quota)), default=0)
    resources.cpuset = fields.text("cpuset")
    if (swappiness := fields.integer("mem_swappiness", -1, 100)) not in (None, -1):
        resources.memory_swappiness = swappiness
    _apply_swap_limit(resources, fields)
    fields.section("blkio_config")  # Its keys are ignored or refused one by one.


def _apply_swap_limit(resources: api.ResourceRequirements, fields: Fields) -> None:
    memory_bytes, written = resources.limits.memory_bytes, fields.node.get("memswap_limit")
    if isinstance(written, Scalar) and written.text == "-1":
        fields.pop_node("memswap_limit")
        if memory_bytes:
            resources.swap_bytes = -1
    elif total_bytes := fields.size_bytes("memswap_limit"):
        if not 0 < memory_bytes <= total_bytes:
            raise fields.error(
                "memswap_limit", "includes the memory. Set mem_limit to the same size or less."
            )
        resources.swap_bytes = total_bytes - memory_bytes
