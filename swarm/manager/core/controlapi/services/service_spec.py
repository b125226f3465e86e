"""Defaults and validation for service specs.

Sources: swarmkit api/defaults/service.go and manager/controlapi/service.go.
"""

import re

from swarm import api
from swarm.manager.core.controlapi.annotations import check_labels, check_name
from swarm.manager.core.controlapi.secrets import secret_config_references
from swarm.manager.core.controlapi.services import container_spec
from swarm.manager.core.errors import InvalidRequest, apply_rule
from swarm.manager.core.scheduler.constraint import parse_all
from swarm.model.docker.enum_names import PROTOCOL
from swarm.model.limits import ADDRESSES_PER_PORT_MAX, PORT_MAX, TASKS_MAX
from swarm.model.networks.networks import addresses_overlap, parse_host_ip
from swarm.model.networks.ports import EVERY_IPV6_ADDRESS
from swarm.model.services import settings
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job, is_per_node
from swarm.model.time.cron import ever_matches

# A replica count above this limit is most likely a typo.
_REPLICAS_MAX = TASKS_MAX
_COMPLETIONS_MAX = 100_000
_MEMORY_MIN_BYTES = 4 << 20
_CPUSET = re.compile(r"[0-9]{1,4}(-[0-9]{1,4})?(,[0-9]{1,4}(-[0-9]{1,4})?)*")
_CPU_MIN_NANO = 1_000_000


def check(spec: api.ServiceSpec) -> None:
    """Raise InvalidRequest if the spec is invalid.

    This runs only the checks that don't depend on the cluster's state.
    """
    check_name("service", spec.annotations.name)
    check_labels("service labels", spec.annotations.labels)
    _check_settings(spec)
    _check_autoscaling(spec)
    _check_mode(spec)
    container_spec.check(spec)
    secret_config_references.check(spec.task.container)
    _check_resources(spec.task.resources)
    _check_restart(spec.task.restart)
    _check_placement(spec)
    if spec.task.log_driver.options and not spec.task.log_driver.name:
        raise InvalidRequest("Log options need a log driver. Add --log-driver.")
    _check_update("update", spec.update)
    _check_update("rollback", spec.rollback)
    if spec.rollback.failure_action == api.UPDATE_FAILURE_ACTION_ROLLBACK:
        raise InvalidRequest("rollback-failure-action must be pause or continue")
    _check_endpoint(spec.endpoint)


def _check_settings(spec: api.ServiceSpec) -> None:
    apply_rule(settings.check_settings, spec)
    schedule = settings.SCHEDULE.label
    for label in sorted(spec.annotations.labels):
        if label.startswith(f"{schedule}.") and not settings.has_schedule(spec):
            raise InvalidRequest(
                f"The label {label} needs the label {schedule}. Add that, or remove both."
            )
    expression = settings.SCHEDULE.value_in(spec)
    if expression and not ever_matches(expression, str(settings.SCHEDULE_TIMEZONE.value_in(spec))):
        raise InvalidRequest(f"Summer time skips every time of {schedule}. Choose another hour.")


def _check_autoscaling(spec: api.ServiceSpec) -> None:
    labels, least, most = spec.annotations.labels, settings.AUTOSCALE_MIN, settings.AUTOSCALE_MAX
    if not any(label.startswith("swarm.autoscale.") for label in labels):
        return
    for setting in (settings.AUTOSCALE_CPU, most):
        if setting.label not in labels:
            raise InvalidRequest(
                f"Autoscaling needs the label {setting.label}. Add it with a value such as "
                f"{setting.example}, or remove all swarm.autoscale labels."
            )
    if least.value_in(spec) > most.value_in(spec):
        raise InvalidRequest(f"{least.label} is higher than {most.label}. Change one of them.")
    if is_container(spec) or spec.HasField("remove_after_ns"):
        raise InvalidRequest("A single container can't be autoscaled. Create a service instead.")


def _check_mode(spec: api.ServiceSpec) -> None:
    if spec.replicated.replicas > _REPLICAS_MAX:
        raise InvalidRequest(
            f"{spec.replicated.replicas} replicas are too many. At most {_REPLICAS_MAX} are "
            "possible."
        )
    job = spec.replicated_job
    if (completions := max(job.total_completions, job.max_concurrent)) > _COMPLETIONS_MAX:
        raise InvalidRequest(
            f"{completions} completions are too many. At most {_COMPLETIONS_MAX} are possible."
        )
    if spec.HasField("remove_after_ns"):
        _check_expiry(spec)
    if spec.unstarted and not is_container(spec):
        raise InvalidRequest("only a container can be created without being started")
    if is_job(spec) and (spec.HasField("update") or spec.HasField("rollback")):
        raise InvalidRequest("update and rollback options can't be used with a job")


def _check_expiry(spec: api.ServiceSpec) -> None:
    if spec.remove_after_ns < 0:
        raise InvalidRequest("--rm removes a service only after its task has ended")
    if spec.WhichOneof("mode") != "replicated" or spec.replicated.replicas > 1:
        raise InvalidRequest("only a service with one replica can be removed when it ends")


def _check_resources(resources: api.ResourceRequirements) -> None:
    _check_amounts("limit", resources.limits)
    _check_amounts("reservation", resources.reservations)
    if resources.pids_limit < -1:
        raise InvalidRequest("limit-pids can't be negative (except -1 for no limit)")
    for generic in resources.reservations.generic:
        if not generic.kind or generic.count < 1 or generic.names:
            raise InvalidRequest(
                "Write generic resources as KIND=COUNT, with a count of at least 1."
            )
    if resources.HasField("swap_bytes"):
        if resources.swap_bytes < -1:
            raise InvalidRequest("memory-swap can't be negative (except -1 for no limit)")
        if not resources.limits.memory_bytes:
            raise InvalidRequest("memory-swap needs a memory limit. Set limit-memory too.")
    if not 0 <= resources.memory_swappiness <= 100:
        raise InvalidRequest("memory-swappiness must be between 0 and 100")
    if resources.cpuset and not _CPUSET.fullmatch(resources.cpuset):
        raise InvalidRequest(f"Invalid cpuset '{resources.cpuset}'. Write CPUs such as 0-2,5.")
    if resources.limits.generic:
        raise InvalidRequest("generic resources can be reserved, but not limited")


def _check_amounts(kind: str, amounts: api.Resources) -> None:
    if amounts.nano_cpus and amounts.nano_cpus < _CPU_MIN_NANO:
        raise InvalidRequest(
            f"invalid cpu {kind} {amounts.nano_cpus / 1e9:g}: must be at least "
            f"{_CPU_MIN_NANO / 1e9:g}"
        )
    if amounts.memory_bytes and amounts.memory_bytes < _MEMORY_MIN_BYTES:
        raise InvalidRequest(f"invalid memory {kind} {amounts.memory_bytes}: must be at least 4MiB")


def _check_restart(policy: api.RestartPolicy) -> None:
    if policy.delay_ns < 0:
        raise InvalidRequest("restart-delay cannot be negative")
    if policy.window_ns < 0:
        raise InvalidRequest("restart-window cannot be negative")


def _check_placement(spec: api.ServiceSpec) -> None:
    placement: api.Placement = spec.task.placement
    apply_rule(parse_all, placement.constraints)
    if placement.max_replicas_per_node and is_per_node(spec):
        raise InvalidRequest(
            "replicas-max-per-node can only be used with replicated or replicated-job mode"
        )


def _check_update(kind: str, config: api.UpdateConfig) -> None:
    if config.delay_ns < 0:
        raise InvalidRequest(f"{kind}-delay cannot be negative")
    if config.monitor_ns < 0:
        raise InvalidRequest(f"{kind}-monitor cannot be negative")
    if not 0 <= config.max_failure_ratio <= 1:
        raise InvalidRequest(f"{kind}-max-failure-ratio cannot be less than 0 or bigger than 1")


def _check_endpoint(endpoint: api.EndpointSpec) -> None:
    """Raise InvalidRequest if a port is invalid or published twice.

    Conflicts with other services are checked in `allocator.ports`.
    """
    addresses_by_port: dict[tuple[int, int], set[str]] = {}
    for port in endpoint.ports:
        _check_numbers(port)
        _check_protocol(port)
        _check_address(port)
        ingress = port.publish_mode == api.PUBLISH_MODE_INGRESS
        if ingress and endpoint.mode == api.ENDPOINT_MODE_DNSRR:
            raise InvalidRequest(
                "port published with ingress mode can't be used with dnsrr mode. Use "
                "mode=host for the port, or --endpoint-mode vip."
            )
        if not port.published_port:
            continue
        addresses = addresses_by_port.setdefault((port.protocol, port.published_port), set())
        if any(addresses_overlap(port.host_ip, other) for other in addresses):
            shown = f"{port.published_port}/{PROTOCOL.name_of(port.protocol)}"
            raise InvalidRequest(f"duplicate published ports provided: {shown}")
        addresses.add(port.host_ip)
        if len(addresses) > ADDRESSES_PER_PORT_MAX:
            raise InvalidRequest(
                f"port {port.published_port} has too many addresses. At most "
                f"{ADDRESSES_PER_PORT_MAX} are possible."
            )


def _check_numbers(port: api.PortConfig) -> None:
    if not 1 <= port.target_port <= PORT_MAX:
        raise InvalidRequest(
            f"invalid target port {port.target_port}: it must be between 1 and {PORT_MAX}"
        )
    if port.published_port > PORT_MAX:
        raise InvalidRequest(
            f"invalid published port {port.published_port}: it must be between 1 and {PORT_MAX}, "
            "or left out"
        )


def _check_address(port: api.PortConfig) -> None:
    if port.host_ip == EVERY_IPV6_ADDRESS:
        raise InvalidRequest(
            "A port on [::] would be open for IPv4 too. If you want that, leave the address out. "
            "Otherwise name a node's IPv6 address."
        )
    canonical = apply_rule(parse_host_ip, port.host_ip)
    # Require the canonical form, because addresses are compared as strings and agents write them
    # into firewall rules.
    if canonical != port.host_ip:
        raise InvalidRequest(f"Write the address '{port.host_ip}' of a port as '{canonical}'.")


def _check_protocol(port: api.PortConfig) -> None:
    if port.protocol not in (api.PROTOCOL_TCP, api.PROTOCOL_UDP):
        raise InvalidRequest(
            f"publishing a {PROTOCOL.name_of(port.protocol)} port ({port.target_port}) is not "
            "supported yet. Use tcp or udp."
        )
