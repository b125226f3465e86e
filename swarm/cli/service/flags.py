"""Definitions of the flags shared by `service create`, `service update` and `run`.

The `FLAGS` table drives option parsing, help output and changes to the service spec. Flag names and
help texts match docker/cli. See docs/contributing/add-a-flag.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import click

from swarm.cli.framework.flags import (
    BOOL,
    BYTES,
    DECIMAL,
    DURATION,
    FLOAT,
    INT,
    LIST,
    STRING,
    UINT,
    Decorator,
    Value,
    docker_bool_option,
    list_option,
    option_group,
)
from swarm.cli.service import merge, values
from swarm.cli.service.file_flag import parse_config, parse_secret
from swarm.cli.service.mount_flag import parse_mount, parse_volume_flag
from swarm.cli.service.port_flag import join_ports, parse_publish
from swarm.model.containers.devices import parse_device
from swarm.model.docker import enum_names
from swarm.model.docker.mounts import parse_tmpfs
from swarm.model.docker.restart import parse_restart
from swarm.model.nodes.generic_resources import parse_reservation
from swarm.model.services import defaults
from swarm.model.time.durations import NS_PER_SECOND, format_duration

# Bit masks that say which commands accept a flag.
CREATE, UPDATE, RUN = 1, 2, 4
SERVICE = CREATE | UPDATE
ALL = SERVICE | RUN


@dataclass(frozen=True)
class Flag:
    """A command-line flag and the spec field that it sets."""

    names: str
    # Dotted path of the ServiceSpec field to set, or "" if the flag needs custom handling.
    field: str
    parser: Value
    commands: int
    help: str
    # The default value that `service create --help` shows.
    default: object = None
    # Converts the parsed value to the field's value. Returning None clears the field.
    convert: Callable[[Any], Any] = lambda value: value

    @property
    def key(self) -> str:
        """The name under which click passes the flag's value to the command."""
        return self.names.split()[0].removeprefix("--").replace("-", "_")

    def click_options(self, command: int) -> Iterator[Decorator[Any]]:
        text = self.help
        if command == CREATE and self.default is not None:
            text += f" (default {self.default})"
        if self.parser is BOOL:
            yield docker_bool_option(*self.names.split(), help=text, default=None)
        else:
            yield click.option(*self.names.split(), type=self.parser, help=text)


@dataclass(frozen=True)
class ListFlag(Flag):
    """A repeatable flag, which usually becomes --NAME-add and --NAME-rm in `service update`."""

    # These fill in the help text "Remove {item} by its {rm_by}".
    item: str = ""
    rm_by: str = ""
    rm_parser: Value = LIST
    # Computes the field's new entries from the current, added and removed entries.
    update: Callable[[Any, Any, Any], Any] = merge.sorted_set

    def click_options(self, command: int) -> Iterator[Decorator[Any]]:
        names = self.names.split()
        if command == UPDATE and self.field:
            adds = f"Add or update {self.item}"
            removes = f"Remove {self.item}" + (f" by its {self.rm_by}" if self.rm_by else "")
            yield list_option(f"{names[0]}-add", type=self.parser, help=adds)
            yield list_option(f"{names[0]}-rm", type=self.rm_parser, help=removes)
        else:
            yield list_option(*names, type=self.parser, help=self.help)


def spec_flags(command: int) -> Decorator[Any]:
    """Return a decorator that adds all service spec flags that `command` accepts."""
    flags = [flag for flag in FLAGS if flag.commands & command]
    return option_group(*(option for flag in flags for option in flag.click_options(command)))


ENV = Value("list", values.parse_env)
CAPABILITY = Value("list", values.parse_capability)
_CHECK_TIME = Value("duration", values.parse_positive_duration)
_COMMAND = Value("command", values.parse_command)
_COUNT = values.int_between(0, 2**32 - 1)
_DOMAIN = Value("domain", values.parse_domain_entry)
_HOST = Value("list", values.parse_host)
_LABEL = Value("list", values.parse_label)
_NAMESPACE = Value("string", values.parse_namespace_mode)
_NETWORK = Value("network", values.parse_network)
PORT = Value("port", parse_publish)
_SPREAD = Value("pref", values.parse_spread)
_UNITS = "(ns|us|ms|s|m|h)"

UNSUPPORTED_IN_BOTH = ("--credential-spec", "--isolation")


def _rollout_flags(name: str, verb: str, done: str, actions: str) -> tuple[Flag, ...]:
    """Return the --update-* or --rollback-* flags, which differ only in their help texts."""
    return (
        Flag(f"--{name}-parallelism", f"{name}.parallelism", UINT, SERVICE,
             f"Maximum number of tasks {done} simultaneously (0 to {verb} all at once)",
             default=defaults.UPDATE_PARALLELISM),
        Flag(f"--{name}-delay", f"{name}.delay_ns", DURATION, SERVICE,
             f"Delay between task {name}s {_UNITS}", default="0s"),
        Flag(f"--{name}-monitor", f"{name}.monitor_ns", DURATION, SERVICE,
             f"Duration after each task {name} to monitor for failure {_UNITS}",
             default=format_duration(defaults.UPDATE_MONITOR_NS)),
        Flag(f"--{name}-failure-action", f"{name}.failure_action", STRING, SERVICE,
             f"Action on {name} failure ({actions})",
             default='"pause"', convert=enum_names.FAILURE_ACTION.value_of),
        Flag(f"--{name}-max-failure-ratio", f"{name}.max_failure_ratio", FLOAT, SERVICE,
             f"Failure rate to tolerate during the {name}", default=0),
        Flag(f"--{name}-order", f"{name}.order", STRING, SERVICE,
             f'{name.capitalize()} order ("start-first", "stop-first")',
             default='"stop-first" without a domain', convert=enum_names.UPDATE_ORDER.value_of),
    )  # fmt: skip


FLAGS: tuple[Flag, ...] = (
    # Flags for the service's name, mode and rollout.
    Flag("--name", "annotations.name", STRING, CREATE, "Service name"),
    ListFlag("--label -l", "annotations.labels", _LABEL, SERVICE, "Service labels",
             item="a service label", rm_by="key", convert=values.to_map, update=merge.key_values),
    Flag("--mode", "", STRING, CREATE,
         'Service mode ("replicated", "global", "replicated-job", "global-job")',
         default='"replicated"'),
    Flag("--replicas", "", UINT, SERVICE, "Number of tasks"),
    Flag("--max-concurrent", "", UINT, SERVICE,
         "Number of job tasks to run concurrently (default equal to --replicas)"),
    Flag("--force", "", BOOL, UPDATE, "Force update even if no changes require it"),
    *_rollout_flags("update", "update", "updated", '"pause", "continue", "rollback"'),
    *_rollout_flags("rollback", "roll back", "rolled back", '"pause", "continue"'),

    # Flags for the container's image and process.
    Flag("--image", "task.container.image", STRING, UPDATE, "Service image tag"),
    Flag("--no-resolve-image", "", BOOL, SERVICE,
         "Do not query the registry to resolve image digest and supported platforms"),
    Flag("--with-registry-auth", "", BOOL, ALL,
         "Send registry authentication details to swarm agents"),
    Flag("--args", "task.container.args", _COMMAND, UPDATE, "Service command args"),
    Flag("--entrypoint", "task.container.command", _COMMAND, SERVICE,
         "Overwrite the default ENTRYPOINT of the image"),
    ListFlag("--env -e", "task.container.env", ENV, ALL, "Set environment variables",
             item="an environment variable", convert=values.merge_env, update=merge.variables),
    ListFlag("--env-file", "", LIST, CREATE | RUN, "Read in a file of environment variables"),
    ListFlag("--container-label", "task.container.labels", _LABEL, SERVICE, "Container labels",
             item="a container label", rm_by="key", convert=values.to_map, update=merge.key_values),
    Flag("--workdir -w", "task.container.dir", STRING, ALL,
         "Working directory inside the container"),
    Flag("--user -u", "task.container.user", STRING, ALL,
         "Username or UID (format: <name|uid>[:<group|gid>])"),
    ListFlag("--group", "task.container.groups", LIST, SERVICE,
             "Set one or more supplementary user groups for the container",
             item="a supplementary user group"),
    ListFlag("--cap-add", "", CAPABILITY, ALL, "Add Linux capabilities"),
    ListFlag("--cap-drop", "", CAPABILITY, ALL, "Drop Linux capabilities"),
    Flag("--init", "task.container.init", BOOL, SERVICE,
         "Use an init inside each service container to forward signals and reap processes"),
    Flag("--tty -t", "task.container.tty", BOOL, ALL, "Allocate a pseudo-TTY"),
    Flag("--stop-signal", "task.container.stop_signal", STRING, ALL,
         "Signal to stop the container"),
    Flag("--stop-grace-period", "task.container.stop_grace_period_ns", DURATION, SERVICE,
         f"Time to wait before force killing a container {_UNITS}",
         default=format_duration(defaults.STOP_GRACE_PERIOD_NS)),
    ListFlag("--sysctl", "task.container.sysctls", LIST, ALL, "Sysctl options",
             item="a Sysctl option", convert=values.to_map, update=merge.key_values),
    Flag("--log-driver", "", STRING, SERVICE, "Logging driver for service"),
    ListFlag("--log-opt", "", LIST, SERVICE, "Logging driver options"),

    # Flags for host access. All except --security-opt require a node started with `swarmd --allow`.
    Flag("--privileged", "task.container.privileged", BOOL, ALL,
         "Give extended privileges to this container"),
    ListFlag("--device", "task.container.devices", Value("list", parse_device), ALL,
             "Add a host device to the container",
             item="a host device", rm_by="path", update=merge.devices),
    Flag("--gpus", "task.container.device_requests",
         Value("gpu-request", values.parse_gpu_requests), ALL,
         "GPU devices to add to the container ('all' to pass all GPUs)"),
    Flag("--pid", "task.container.host_pid", _NAMESPACE, ALL,
         'PID namespace to use ("host", "private")'),
    Flag("--ipc", "task.container.host_ipc", _NAMESPACE, ALL,
         'IPC mode to use ("host", "private")'),
    ListFlag("--security-opt", "", LIST, ALL, "Security Options"),

    # Flags for the container's filesystem.
    Flag("--read-only", "task.container.read_only", BOOL, ALL,
         "Mount the container's root filesystem as read only"),
    ListFlag("--volume -v", "task.container.mounts", LIST, RUN, "Bind mount a volume",
             convert=lambda texts: map(parse_volume_flag, texts)),
    ListFlag("--mount", "task.container.mounts", Value("mount", parse_mount), ALL,
             "Attach a filesystem mount to the container",
             item="a mount", rm_by="target path", update=merge.mounts),
    ListFlag("--tmpfs", "task.container.mounts", Value("list", parse_tmpfs), RUN,
             "Mount a tmpfs directory"),
    Flag("--shm-size", "", BYTES, RUN, "Size of /dev/shm"),
    ListFlag("--secret", "task.container.secrets", Value("secret", parse_secret), SERVICE,
             "Specify secrets to expose to the service", item="a secret", update=merge.references),
    ListFlag("--config", "task.container.configs", Value("config", parse_config), SERVICE,
             "Specify configurations to expose to the service",
             item="a configuration file", update=merge.references),

    # Flags for networks, ports, hostnames and DNS.
    ListFlag("--network", "task.networks", _NETWORK, SERVICE, "Network attachments",
             item="a network", update=merge.networks),
    ListFlag("--network --net", "task.networks", _NETWORK, RUN, "Connect a container to a network"),
    ListFlag("--network-alias", "", LIST, RUN, "Add network-scoped alias for the container"),
    Flag("--ip", "", STRING, RUN, "IPv4 address (e.g., 172.30.100.104)"),
    ListFlag("--link", "", LIST, RUN, "Add link to another container"),
    ListFlag("--publish -p", "endpoint.ports", PORT, ALL, "Publish a port as a node port",
             item="a published port", rm_by="target port (80 for 8080:80)", rm_parser=PORT,
             convert=join_ports, update=merge.ports),
    ListFlag("--domain", "", _DOMAIN, CREATE,
             "Serve a domain with HTTPS (DOMAIN[/PATH][:PORT]), or redirect it (DOMAIN=DOMAIN)"),
    ListFlag("--domain-add", "", _DOMAIN, UPDATE,
             "Add or update a domain (DOMAIN[/PATH][:PORT]), or a redirect (DOMAIN=DOMAIN)"),
    ListFlag("--domain-rm", "", _DOMAIN, UPDATE, "Remove a domain (DOMAIN[/PATH])"),
    Flag("--endpoint-mode", "endpoint.mode", STRING, SERVICE, "Endpoint mode (vip or dnsrr)",
         default='"vip"', convert=lambda text: enum_names.ENDPOINT_MODE.value_of(text.lower())),
    Flag("--hostname", "task.container.hostname", STRING, SERVICE, "Container hostname"),
    ListFlag("--host", "task.container.hosts", _HOST, SERVICE,
             "Set one or more custom host-to-IP mappings (host:ip)",
             item='a custom host-to-IP mapping ("host:ip")',
             rm_parser=Value("list", values.parse_host_removal), update=merge.hosts),
    ListFlag("--dns", "task.container.dns.nameservers", Value("list", values.parse_address), ALL,
             "Set custom DNS servers", item="a custom DNS server"),
    ListFlag("--dns-option", "task.container.dns.options", LIST, ALL, "Set DNS options",
             item="a DNS option"),
    ListFlag("--dns-search", "task.container.dns.search", Value("list", values.parse_domain), ALL,
             "Set custom DNS search domains", item="a custom DNS search domain"),

    # Flags for health checks and restarts.
    Flag("--health-cmd", "task.container.health_check.test", STRING, ALL,
         "Command to run to check health",
         convert=lambda text: ["CMD-SHELL", text] if text else None),
    Flag("--health-retries", "task.container.health_check.retries", _COUNT, ALL,
         "Consecutive failures needed to report unhealthy"),
    Flag("--health-interval", "task.container.health_check.interval_ns", _CHECK_TIME, ALL,
         "Time between running the check (ms|s|m|h)"),
    Flag("--health-timeout", "task.container.health_check.timeout_ns", _CHECK_TIME, ALL,
         "Maximum time to allow one check to run (ms|s|m|h)"),
    Flag("--health-start-period", "task.container.health_check.start_period_ns", _CHECK_TIME, ALL,
         "Start period for the container to initialize before counting retries towards unstable "
         "(ms|s|m|h)"),
    Flag("--health-start-interval", "task.container.health_check.start_interval_ns", _CHECK_TIME,
         ALL, "Time between running the check during the start period (ms|s|m|h)"),
    Flag("--no-healthcheck", "", BOOL, ALL, "Disable any container-specified HEALTHCHECK"),
    Flag("--restart-condition", "task.restart.condition", STRING, SERVICE,
         'Restart when condition is met ("none", "on-failure", "any")',
         default='"any"', convert=enum_names.RESTART_CONDITION.value_of),
    Flag("--restart-delay", "task.restart.delay_ns", DURATION, SERVICE,
         f"Delay between restart attempts {_UNITS}",
         default=format_duration(defaults.RESTART_DELAY_NS)),
    Flag("--restart-max-attempts", "task.restart.max_attempts", UINT, SERVICE,
         "Maximum number of restarts before giving up"),
    Flag("--restart-window", "task.restart.window_ns", DURATION, SERVICE,
         f"Window used to evaluate the restart policy {_UNITS}"),

    # Flags for resources and placement.
    Flag("--limit-cpu", "task.resources.limits.nano_cpus", DECIMAL, SERVICE, "Limit CPUs"),
    Flag("--limit-memory", "task.resources.limits.memory_bytes", BYTES, SERVICE, "Limit Memory"),
    Flag("--limit-pids", "task.resources.pids_limit", INT, SERVICE,
         "Limit maximum number of processes (default 0 = unlimited)"),
    Flag("--memory-swap", "task.resources.swap_bytes", Value("bytes", values.parse_swap), SERVICE,
         "Swap Bytes (-1 for unlimited)"),
    Flag("--memory-swappiness", "task.resources.memory_swappiness", INT, SERVICE,
         "Tune memory swappiness (0-100), -1 to reset to default",
         convert=lambda number: None if number == -1 else number),
    Flag("--oom-score-adj", "task.container.oom_score_adj", values.int_between(-1000, 1000),
         SERVICE, "Tune host's OOM preferences (-1000 to 1000)"),
    ListFlag("--ulimit", "task.container.ulimits", Value("ulimit", values.parse_ulimit), ALL,
             "Ulimit options", item="a ulimit option", update=merge.ulimits,
             convert=lambda ulimits: {ulimit.name: ulimit for ulimit in ulimits}.values()),
    Flag("--reserve-cpu", "task.resources.reservations.nano_cpus", DECIMAL, SERVICE,
         "Reserve CPUs"),
    Flag("--reserve-memory", "task.resources.reservations.memory_bytes", BYTES, SERVICE,
         "Reserve Memory"),
    ListFlag("--generic-resource", "task.resources.reservations.generic",
             Value("list", parse_reservation), SERVICE, "User defined resources",
             item="a Generic resource", update=merge.generic_resources,
             convert=lambda added: merge.generic_resources((), added, ())),
    ListFlag("--constraint", "task.placement.constraints", LIST, SERVICE, "Placement constraints",
             item="a placement constraint"),
    ListFlag("--placement-pref", "task.placement.preferences", _SPREAD, SERVICE,
             "Add a placement preference", item="a placement preference", rm_parser=_SPREAD,
             convert=lambda added: merge.preferences((), added, ()), update=merge.preferences),
    Flag("--replicas-max-per-node", "task.placement.max_replicas_per_node", UINT, SERVICE,
         "Maximum number of tasks per node (default 0 = unlimited)"),

    # `docker run` names or parses these flags differently from `docker service`.
    Flag("--name", "annotations.name", STRING, RUN, "Assign a name to the container"),
    Flag("--entrypoint", "task.container.command", STRING, RUN,
         "Overwrite the default ENTRYPOINT of the image",
         convert=lambda text: [text] if text else None),
    Flag("--interactive -i", "task.container.open_stdin", BOOL, RUN,
         "Keep STDIN open even if not attached"),
    Flag("--init", "task.container.init", BOOL, RUN,
         "Run an init inside the container that forwards signals and reaps processes",
         convert=lambda enabled: enabled or None),
    ListFlag("--label -l", "task.container.labels", LIST, RUN, "Set meta data on a container",
             convert=values.to_map),
    ListFlag("--group-add", "task.container.groups", LIST, RUN, "Add additional groups to join"),
    Flag("--hostname -h", "task.container.hostname", STRING, RUN, "Container host name"),
    ListFlag("--add-host", "task.container.hosts", _HOST, RUN,
             "Add a custom host-to-IP mapping (host:ip)"),
    Flag("--cpus", "task.resources.limits.nano_cpus", DECIMAL, RUN, "Number of CPUs"),
    Flag("--memory -m", "task.resources.limits.memory_bytes", BYTES, RUN, "Memory limit"),
    Flag("--pids-limit", "task.resources.pids_limit", INT, RUN,
         "Tune container pids limit (set -1 for unlimited)", convert=lambda limit: max(limit, 0)),
    Flag("--restart", "task.restart", Value("string", parse_restart), RUN,
         'Restart policy to apply when a container exits (default "no")'),
    Flag("--stop-timeout", "task.container.stop_grace_period_ns", _COUNT, RUN,
         "Timeout (in seconds) to stop a container", convert=lambda s: s * NS_PER_SECOND),
)  # fmt: skip
