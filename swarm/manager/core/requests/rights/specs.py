"""The table of ways out of a stack: what a deployer may write into a spec.

`FIELDS` lists each field as free or as covered by a rule. Only admins can set any other field.
docs/reference/rights.md shows the table to users.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from google.protobuf.message import Message

from swarm import api
from swarm.manager.core.controlapi.ownership import (
    find_known_stack,
    find_source,
    stack_of_row,
    stack_of_service_name,
    stack_of_volume,
)
from swarm.manager.core.requests.rights.refusals import (
    NAME_OUTSIDE_STACK,
    REMOVE_IT,
    Violation,
    ask_for,
    check_source,
    describe_foreign,
)
from swarm.manager.core.store import StoreObject, View
from swarm.manager.core.store.kinds import by_public_name
from swarm.model.containers.security_options import format_security_options
from swarm.model.docker import certificate_configs
from swarm.model.networks.names import list_written_aliases
from swarm.model.networks.networks import HOST, NONE
from swarm.model.nodes.host_access import DEFAULT_CAPABILITIES
from swarm.model.services.containers import compose_container_name
from swarm.model.stacks.stacks import (
    ANONYMOUS_LABEL,
    PROJECT_LABEL,
    STACK_LABEL,
    owns_stack,
    project_of,
    stack_of_name,
)
from swarm.model.volumes import VOLUME_NAME

# Agents and the service for certificates believe the labels that begin like this.
_RESERVED_LABELS = (
    certificate_configs.LABEL,
    ANONYMOUS_LABEL,
    "com.docker.swarm.",
    "swarm.cluster",
    "swarm.task",
    "swarm.written-volumes",
)
_LEADING_SERVICE_NAME = re.compile(r"\A\{\{ *\.Service\.Name *\}\}")
_NETWORK_SYSCTL = re.compile(r"net(\.[\w-]+)+")
# The other drivers send logs from the node's own network, or write to its journal.
_LOG_DRIVERS = ("", "json-file", "local", "none")
# Other options can name a file or an address on the node. Podman writes the log to any `path`.
_LOG_OPTIONS = (
    "max-size", "max-file", "compress", "mode", "max-buffer-size", "tag", "labels", "labels-regex",
    "env", "env-regex",
)  # fmt: skip
# These limits would let a task take the CPU from the node's own programs.
_PRIORITY_ULIMITS = ("nice", "rtprio")


@dataclass(frozen=True, slots=True)
class Subject:
    """The object that a user writes, such as "service shop_web", and the rows it may refer to."""

    view: View
    user: api.User
    name: str
    # The rows that the same transaction creates, by id.
    created: Mapping[str, StoreObject] = field(default_factory=dict[str, StoreObject])

    def stack_of_id(self, row_type: type[StoreObject], key: str) -> str:
        row = self.view.get(row_type, key) or self.created.get(key)
        return stack_of_row(self.view, row) if isinstance(row, row_type) else ""

    def check_stack(self, stack: str, what: str) -> Iterator[Violation]:
        if not owns_stack(self.user, stack):
            yield describe_foreign(self.user, stack, f"give {self.name} the {what}")
        source = find_source(self.view, stack)
        yield from check_source(self.user, stack, source, f"give {self.name} the {what}")

    def check_host_access(self, action: str, instead: str = "Remove it") -> Iterator[Violation]:
        if not self.user.spec.host_access:
            remedy = f"{instead}, or {ask_for(self.user, '--host-access')}"
            yield Violation(f"{action} in {self.name}", remedy)


def find_violation(subject: Subject, message: Message) -> Violation | None:
    """Return the first setting in a spec that the user may not write, or None."""
    listed = FIELDS.get(type(message), _Fields())
    if listed.rule and (violation := next(listed.rule(subject, message), None)):
        return violation
    for descriptor, value in message.ListFields():
        if descriptor.name not in _NAMES_BY_TYPE.get(type(message), ()):
            return Violation(f"set {descriptor.name} in {subject.name}", REMOVE_IT)
        if descriptor.message_type is not None:
            # A map yields its keys, which aren't messages.
            for part in value if descriptor.is_repeated else (value,):
                if isinstance(part, Message) and (violation := find_violation(subject, part)):
                    return violation
    return None


def _check_labels(subject: Subject, labels: Mapping[str, str]) -> Iterator[Violation]:
    for key in sorted(labels):
        if key.startswith(_RESERVED_LABELS):
            yield Violation(f"set the label {key} in {subject.name}", REMOVE_IT)
        elif key in (STACK_LABEL, PROJECT_LABEL):
            yield from subject.check_stack(labels[key], f"label {key}")


def _check_annotations(subject: Subject, annotations: api.Annotations) -> Iterator[Violation]:
    return _check_labels(subject, annotations.labels)


def _check_service(subject: Subject, spec: api.ServiceSpec) -> Iterator[Violation]:
    user = subject.user
    yield from check_source(user, project_of(spec), spec.data_from, f"write {subject.name}")
    for network in spec.task.networks:
        stack = subject.stack_of_id(api.Network, network.network_id)
        if network.network_id == HOST:
            yield from subject.check_host_access("use the network host", "Use your own network")
        elif network.network_id != NONE and not owns_stack(user, stack):
            yield from _check_shared_network(subject, network, spec)
        elif network.network_id != NONE:
            yield from subject.check_stack(stack, f"network {network.network_name}")
    for mount in spec.task.container.mounts:
        if mount.type == api.MOUNT_TYPE_VOLUME and mount.source:
            yield from _check_volume_name(subject, mount, spec.annotations.name)
    if not (spec.task.networks or spec.domains or user.spec.host_access):
        # A task without a network can reach all such tasks on its node.
        yield Violation(
            f"run {subject.name} without a network",
            "Give it a network of your stack with --network, or the network none.",
        )


def _check_volume_name(
    subject: Subject, mount: api.Mount, service_name: str
) -> Iterator[Violation]:
    # No placeholder can change the text before it.
    start, placeholder, _ = _LEADING_SERVICE_NAME.sub(
        lambda _: service_name, mount.source
    ).partition("{{")
    stack = stack_of_name(start) if VOLUME_NAME.fullmatch(start) else ""
    if not (placeholder or owns_stack(subject.user, stack)):
        stack = stack_of_volume(subject.view, start)
    for violation in subject.check_stack(stack, f"volume {mount.source}"):
        # A node may have an older volume with this name, so only an admin can give it away.
        is_declared = mount.volume_labels and not placeholder
        yield violation._replace(remedy=NAME_OUTSIDE_STACK) if is_declared else violation


def _check_shared_network(
    subject: Subject, network: api.NetworkReference, spec: api.ServiceSpec
) -> Iterator[Violation]:
    name = network.network_name
    if name not in subject.user.spec.networks:
        remedy = f"Use your own network, or {ask_for(subject.user, f'--network-add {name}')}"
        yield Violation(f"connect {subject.name} to the network {name}", remedy)
    if network.fixed_address:
        yield Violation(
            f"give {subject.name} a fixed address on the shared network {name}",
            "Leave the address out.",
        )
    full_names = spec.annotations.name, compose_container_name(spec, 1)
    for alias in filter(None, (*full_names, *list_written_aliases(spec, network))):
        is_host = "." in alias and alias not in full_names
        if is_host or not _is_free_name(subject, network.network_id, alias.lower()):
            reason = "It could hide a real host" if is_host else "It belongs to another stack"
            yield Violation(
                f"give {subject.name} the name {alias} on the shared network {name}",
                f"{reason}. Choose another alias or container_name.",
            )


def _is_free_name(subject: Subject, network_id: str, name: str) -> bool:
    """Return True if the user's stacks have this public name already, or no other stack has it."""
    view = subject.view
    holders = view.find_current(by_public_name, (network_id, name))
    if stacks := {stack_of_row(view, service) for service, _ in holders}:
        return any(owns_stack(subject.user, stack) for stack in stacks)
    # Another stack may need its names bank_api and bank-api-1 later.
    stack = find_known_stack(view, name)
    return stack in ("", name) or owns_stack(subject.user, stack)


def _check_container(subject: Subject, container: api.ContainerSpec) -> Iterator[Violation]:
    yield from _check_labels(subject, container.labels)
    is_used_by_setting = {
        "privileged mode": container.privileged,
        "devices": container.devices,
        "GPUs": container.device_requests,
        "the node's PID namespace": container.host_pid,
        "the node's IPC namespace": container.host_ipc,
        "an oom_score_adj below 0": container.oom_score_adj < 0,
    }
    for setting, is_used in is_used_by_setting.items():
        if is_used:
            yield from subject.check_host_access(f"use {setting}")
    for name in container.capability_add:
        if name.upper().removeprefix("CAP_") not in DEFAULT_CAPABILITIES:
            yield from subject.check_host_access(f"add the capability {name}")
    for name in sorted(container.sysctls):
        if not _NETWORK_SYSCTL.fullmatch(name):
            yield from subject.check_host_access(f"set the sysctl {name}")


def _check_privileges(subject: Subject, privileges: api.Privileges) -> Iterator[Violation]:
    for option in format_security_options(privileges):
        if (name := option.partition("=")[0]) != "no-new-privileges":
            yield from subject.check_host_access(f"set the security option {name}")


def _check_ulimit(subject: Subject, ulimit: api.Ulimit) -> Iterator[Violation]:
    if ulimit.name.lower().endswith(_PRIORITY_ULIMITS):
        yield from subject.check_host_access(f"set the ulimit {ulimit.name}")


def _check_log_driver(subject: Subject, driver: api.LogDriver) -> Iterator[Violation]:
    if driver.name not in _LOG_DRIVERS:
        yield from subject.check_host_access(f"use the log driver {driver.name}", "Use json-file")
    for name in sorted(set(driver.options).difference(_LOG_OPTIONS)):
        yield from subject.check_host_access(f"set the log option {name}")


def _check_mount(subject: Subject, mount: api.Mount) -> Iterator[Violation]:
    yield from _check_labels(subject, mount.volume_labels)
    if mount.type not in (api.MOUNT_TYPE_VOLUME, api.MOUNT_TYPE_TMPFS, api.MOUNT_TYPE_IMAGE):
        action = f"mount the node's folder {mount.source}"
        yield from subject.check_host_access(action, "Remove it, use a volume")
        return
    stored = subject.view.get_by_name(api.Volume, mount.source) or api.Volume()
    has_options = mount.volume_options and mount.volume_options != stored.options
    if has_options or mount.volume_driver not in ("", "local"):
        yield from subject.check_host_access(
            f"give the volume {mount.source or mount.target} a driver or options",
            "Let an admin store them with `swarmctl volume create`",
        )


def _check_secret(subject: Subject, secret: api.SecretReference) -> Iterator[Violation]:
    stack = subject.stack_of_id(api.Secret, secret.secret_id)
    return subject.check_stack(stack, f"secret {secret.secret_name}")


def _check_config(subject: Subject, config: api.ConfigReference) -> Iterator[Violation]:
    stack = subject.stack_of_id(api.Config, config.config_id)
    return subject.check_stack(stack, f"config {config.config_name}")


def _check_dependency(subject: Subject, dependency: api.ServiceDependency) -> Iterator[Violation]:
    # A service isn't restarted while another one waits for it to complete.
    name = dependency.service_name
    return subject.check_stack(stack_of_service_name(subject.view, name), f"dependency {name}")


def _check_port(subject: Subject, port: api.PortConfig) -> Iterator[Violation]:
    number, user = port.published_port, subject.user
    if number and not any(ports.first <= number <= ports.last for ports in user.spec.ports):
        yield Violation(
            f"publish the port {number} in {subject.name}",
            f"Let the cluster choose a port, or {ask_for(user, f'--publish-add {number}')}",
        )


def _check_network(subject: Subject, spec: api.NetworkSpec) -> Iterator[Violation]:
    if spec.ingress:
        yield Violation(f"make {subject.name} the ingress network", REMOVE_IT)
    if spec.subnet:
        # A subnet hides the outside hosts with the same addresses from all tasks.
        yield Violation(
            f"choose the subnet of {subject.name}",
            "Leave it out, or ask an admin to create the network.",
        )


def _check_volume(subject: Subject, volume: api.Volume) -> Iterator[Violation]:
    yield from _check_labels(subject, volume.labels)
    if volume.options:
        yield from subject.check_host_access("store options", "Ask an admin to create it")


class _Fields(NamedTuple):
    """The fields of one message, separated by spaces. `rule` checks those in `ruled`.

    Without a rule, another message's rule checks them. The parts of all fields are checked too.
    """

    free: str = ""
    ruled: str = ""
    rule: Callable[[Subject, Any], Iterator[Violation]] | None = None


FIELDS: Mapping[type[Message], _Fields] = {
    api.ServiceSpec: _Fields(
        "replicated global_service replicated_job global_job update rollback endpoint depends_on "
        "aliases remove_after_ns unstarted explicit_defaults confined isolated unserved_domains",
        "annotations task domains data_from",
        _check_service,
    ),
    # `domains.py` checks these, because a service may keep those that an admin gave it.
    api.Domain: _Fields(
        "port redirect protocol passwords allow strip_path open skips_checks",
        "name path middlewares",
    ),
    # `transactions.py` checks the name, because an object may keep the one that an admin gave it.
    api.Annotations: _Fields("", "name labels", _check_annotations),
    api.TaskSpec: _Fields(
        "container resources restart placement log_driver force_update", "networks"
    ),
    api.NetworkReference: _Fields(
        "implicit encrypted internal links driver_options",
        "network_id network_name aliases fixed_address",
    ),
    api.ContainerSpec: _Fields(
        "command args hostname env dir user groups tty open_stdin init read_only stop_signal "
        "stop_grace_period_ns health_check mounts hosts dns capability_drop ulimits privileges "
        "secrets configs attach_first health_is_advisory",
        "image labels capability_add sysctls oom_score_adj privileged devices device_requests "
        "host_pid host_ipc",
        _check_container,
    ),
    api.Device: _Fields("", "source target permissions"),
    api.DeviceRequest: _Fields("", "driver count device_ids capabilities options"),
    api.Privileges: _Fields(
        "no_new_privileges",
        "seccomp_mode seccomp_profile apparmor_mode apparmor_profile selinux_disable selinux_user "
        "selinux_role selinux_type selinux_level",
        _check_privileges,
    ),
    api.Ulimit: _Fields("soft hard", "name", _check_ulimit),
    api.LogDriver: _Fields("", "name options", _check_log_driver),
    api.Mount: _Fields(
        "target read_only bind_propagation bind_create_source volume_no_copy volume_subpath "
        "tmpfs_size_bytes tmpfs_mode tmpfs_options",
        "type source volume_labels volume_driver volume_options",
        _check_mount,
    ),
    api.SecretReference: _Fields("secret_name file", "secret_id", _check_secret),
    api.ConfigReference: _Fields("config_name file", "config_id", _check_config),
    api.ServiceDependency: _Fields("condition restart", "service_name", _check_dependency),
    api.PortConfig: _Fields(
        "name protocol target_port publish_mode host_ip ipv4_only open",
        "published_port",
        _check_port,
    ),
    api.FileTarget: _Fields("name uid gid mode"),
    api.HealthCheck: _Fields(
        "test interval_ns timeout_ns retries start_period_ns start_interval_ns"
    ),
    api.DnsConfig: _Fields("nameservers search options"),
    api.ResourceRequirements: _Fields(
        "limits reservations pids_limit swap_bytes memory_swappiness cpuset"
    ),
    api.Resources: _Fields("nano_cpus memory_bytes generic"),
    api.GenericResource: _Fields("kind count names"),
    api.RestartPolicy: _Fields("condition delay_ns max_attempts window_ns"),
    api.Placement: _Fields("constraints preferences max_replicas_per_node platforms"),
    api.PlacementPreference: _Fields("spread_descriptor"),
    api.Platform: _Fields("architecture os"),
    api.ReplicatedService: _Fields("replicas"),
    api.GlobalService: _Fields(),
    api.ReplicatedJob: _Fields("max_concurrent total_completions"),
    api.GlobalJob: _Fields(),
    api.UpdateConfig: _Fields(
        "parallelism delay_ns failure_action monitor_ns max_failure_ratio order"
    ),
    api.EndpointSpec: _Fields("mode ports"),
    api.NetworkSpec: _Fields(
        "annotations attachable internal encrypted options bridge local_scope ipam_options",
        "ingress subnet gateway ip_range aux_addresses",
        _check_network,
    ),
    api.SecretSpec: _Fields("annotations data template_driver"),
    api.ConfigSpec: _Fields("annotations data template_driver"),
    api.Volume: _Fields("id driver", "name labels options", _check_volume),
}
_NAMES_BY_TYPE = {
    message_type: frozenset(f"{listed.free} {listed.ruled}".split())
    for message_type, listed in FIELDS.items()
}
