"""The `swarmctl run` command, which starts one container on any suitable node.

The container is stored as a service with one replica that isn't restarted by default.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from typing import Any

import click

from swarm import api
from swarm.cli.container.attach import ExitStatus, attach_to, check_terminal
from swarm.cli.container.list import RUN_LABEL, remove_if_exists, scale_to_zero
from swarm.cli.container.logs import LogFollower
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import EXIT_INTERRUPTED, EXIT_USAGE, CliError
from swarm.cli.framework.flags import BYTES, DECIMAL, INT, LIST, STRING, Value, docker_bool_option
from swarm.cli.framework.session import Session
from swarm.cli.output import terminal
from swarm.cli.output.names import random_name
from swarm.cli.service.create import read_env_flags
from swarm.cli.service.flags import (
    ADDRESS,
    CAPABILITY,
    DOMAIN,
    ENV,
    HOST,
    MOUNT,
    PORT,
    UINT_AS_INT,
    ULIMIT,
    health_flags,
)
from swarm.cli.service.mount_flag import parse_tmpfs
from swarm.cli.service.spec import SpecError, apply_health
from swarm.cli.service.values import effective_capabilities, merge_env, to_map
from swarm.client import Client, SwarmError
from swarm.client.registry_logins import registry_auth
from swarm.model.docker.restart import parse_restart
from swarm.model.units import NS_PER_SECOND

# An attached `run --rm` removes the container after reading all its output. If the client dies
# first, the cluster removes the container this long after it exits.
_REMOVE_AFTER_NS = 30_000_000_000
TMPFS = Value("list", parse_tmpfs)
RESTART = Value("string", parse_restart)
_NO_RESTART = api.RestartPolicy(condition=api.RESTART_CONDITION_NONE)
# "cached", "consistent" and "delegated" only have an effect on Docker Desktop.
_VOLUME_OPTIONS = {"ro", "rw", "cached", "consistent", "delegated"}
_PROPAGATIONS = {"private", "rprivate", "shared", "rshared", "slave", "rslave"}


@click.command(
    "run",
    cls=DockerCommand,
    usage="[OPTIONS] IMAGE [COMMAND] [ARG...]",
    help="Create and run a new container from an image",
    trailing_command=True,
    unsupported=(
        "-a=value", "--annotation=value", "--attach=value", "--blkio-weight-device=value",
        "--blkio-weight=value", "-c=value", "--cgroup-parent=value", "--cgroupns=value",
        "--cidfile=value", "--cpu-period=value", "--cpu-quota=value", "--cpu-rt-period=value",
        "--cpu-rt-runtime=value", "--cpu-shares=value", "--cpuset-cpus=value",
        "--cpuset-mems=value", "--device-cgroup-rule=value", "--device-read-bps=value",
        "--device-read-iops=value", "--device-write-bps=value", "--device-write-iops=value",
        "--device=value", "--disable-content-trust", "--domainname=value", "--expose=value",
        "--gpus=value",
        "--ip6=value", "--ip=value", "--ipc=value", "--isolation=value", "--label-file=value",
        "--link-local-ip=value", "--link=value", "--log-driver=value", "--log-opt=value",
        "--mac-address=value", "--memory-reservation=value", "--memory-swap=value",
        "--memory-swappiness=value", "--net=value", "--network-alias=value", "--network=value",
        "--oom-kill-disable", "--oom-score-adj=value", "-P", "--pid=value",
        "--platform=value", "--privileged", "--publish-all", "--pull=value",
        "--runtime=value", "--security-opt=value", "--sig-proxy", "--storage-opt=value",
        "--use-api-socket", "--userns=value", "--uts=value", "--volume-driver=value",
        "--volumes-from=value",
    ),
)  # fmt: skip
@docker_bool_option("--detach", "-d", help="Run container in background and print container ID")
@docker_bool_option("--interactive", "-i", help="Keep STDIN open even if not attached")
@docker_bool_option("--tty", "-t", help="Allocate a pseudo-TTY")
@click.option(
    "--detach-keys",
    type=STRING,
    default=terminal.DETACH_KEYS,
    help="Override the key sequence for detaching a container",
)
@click.option("--name", type=STRING, help="Assign a name to the container")
@docker_bool_option("--quiet", "-q", help="Suppress the pull output (always on)")
@docker_bool_option(
    "--rm",
    help="Automatically remove the container and its associated anonymous volumes when it exits",
)
@click.option("--env", "-e", type=ENV, multiple=True, help="Set environment variables")
@click.option(
    "--env-file", type=LIST, multiple=True, help="Read in a file of environment variables"
)
@click.option(
    "--publish", "-p", type=PORT, multiple=True, help="Publish a container's port(s) to the host"
)
@click.option("--volume", "-v", type=LIST, multiple=True, help="Bind mount a volume")
@click.option(
    "--mount", type=MOUNT, multiple=True, help="Attach a filesystem mount to the container"
)
@click.option("--entrypoint", type=STRING, help="Overwrite the default ENTRYPOINT of the image")
@click.option("--workdir", "-w", type=STRING, help="Working directory inside the container")
@click.option(
    "--user", "-u", type=STRING, help='Username or UID (format: "<name|uid>[:<group|gid>]")'
)
@click.option("--hostname", "-h", type=STRING, help="Container host name")
@click.option(
    "--add-host", type=HOST, multiple=True, help="Add a custom host-to-IP mapping (host:ip)"
)
@click.option("--label", "-l", type=LIST, multiple=True, help="Set meta data on a container")
@click.option("--memory", "-m", type=BYTES, help="Memory limit")
@click.option("--cpus", type=DECIMAL, help="Number of CPUs")
@docker_bool_option(
    "--init", help="Run an init inside the container that forwards signals and reaps processes"
)
@docker_bool_option("--read-only", help="Mount the container's root filesystem as read only")
@click.option("--cap-add", type=CAPABILITY, multiple=True, help="Add Linux capabilities")
@click.option("--cap-drop", type=CAPABILITY, multiple=True, help="Drop Linux capabilities")
@click.option("--dns", type=ADDRESS, multiple=True, help="Set custom DNS servers")
@click.option("--dns-option", type=LIST, multiple=True, help="Set DNS options")
@click.option("--dns-search", type=DOMAIN, multiple=True, help="Set custom DNS search domains")
@click.option("--group-add", type=LIST, multiple=True, help="Add additional groups to join")
@click.option("--pids-limit", type=INT, help="Tune container pids limit (set -1 for unlimited)")
@click.option(
    "--restart", type=RESTART, help='Restart policy to apply when a container exits (default "no")'
)
@click.option("--shm-size", type=BYTES, help="Size of /dev/shm")
@click.option("--stop-signal", type=STRING, help="Signal to stop the container")
@click.option("--stop-timeout", type=UINT_AS_INT, help="Timeout (in seconds) to stop a container")
@click.option("--sysctl", type=LIST, multiple=True, help="Sysctl options")
@click.option("--tmpfs", type=TMPFS, multiple=True, help="Mount a tmpfs directory")
@click.option("--ulimit", type=ULIMIT, multiple=True, help="Ulimit options")
@health_flags
@docker_bool_option(
    "--with-registry-auth", help="Send registry authentication details to swarm agents"
)
@click.argument("image")
@click.argument("command", nargs=-1)
@click.pass_obj
def run(
    session: Session,
    image: str,
    command: tuple[str, ...],
    detach: bool,
    rm: bool,
    detach_keys: str,
    **flags: Any,
) -> int:
    if rm and flags["restart"] and flags["restart"].condition != api.RESTART_CONDITION_NONE:
        raise CliError("conflicting options: cannot specify both --restart and --rm", EXIT_USAGE)
    keys = terminal.DetachKeys(detach_keys)
    if flags["tty"] and flags["interactive"] and not detach:
        check_terminal()
    flags["env"] = read_env_flags(flags, session.environment)
    spec = _spec(image, command, flags)
    by_stream = not detach and (flags["tty"] or flags["interactive"])
    spec.task.container.attach_first = by_stream
    if rm:
        spec.remove_after_ns = 0 if detach else _REMOVE_AFTER_NS
    client = session.client
    auth = registry_auth(session.environment, image) if flags["with_registry_auth"] else ""
    try:
        service_id = client.services.create(spec, registry_auth=auth).service.service.id
    except SwarmError as error:
        raise CliError(error.message, EXIT_USAGE) from None
    if detach:
        click.echo(service_id)
        return 0
    try:
        if by_stream:
            name, stdin = spec.annotations.name, flags["interactive"]
            ended = attach_to(client, service_id, name, stdin=stdin, keys=keys).run()
        else:
            ended = _follow_until_exit(client, service_id)
    except KeyboardInterrupt:
        scale_to_zero(client, service_id)
        if rm:
            remove_if_exists(client, service_id)
        return EXIT_INTERRUPTED
    if ended is None:
        return 0
    if rm:
        remove_if_exists(client, service_id)
    return ended.report()


def _spec(image: str, command: Sequence[str], flags: Mapping[str, Any]) -> api.ServiceSpec:
    spec = api.ServiceSpec()
    spec.annotations.name = flags["name"] or random_name()
    spec.annotations.labels[RUN_LABEL] = "true"
    spec.replicated.replicas = 1
    spec.task.restart.CopyFrom(flags["restart"] or _NO_RESTART)
    container = spec.task.container
    container.image = image
    container.args.extend(command)
    if flags["entrypoint"]:
        container.command.append(flags["entrypoint"])
    container.env.extend(merge_env(flags["env"]))
    container.mounts.extend([*map(_mount, flags["volume"]), *flags["mount"], *flags["tmpfs"]])
    if flags["shm_size"]:
        shared = f"/dev/shm:mode=1777,size={flags['shm_size']}"  # noqa: S108 - the container's
        container.mounts.append(parse_tmpfs(shared))
    container.hostname = flags["hostname"] or ""
    container.hosts.extend(flags["add_host"])
    container.labels.update(to_map(flags["label"]))
    if flags["init"]:
        container.init = True
    container.read_only = flags["read_only"]
    spec.task.resources.limits.memory_bytes = flags["memory"] or 0
    spec.task.resources.limits.nano_cpus = flags["cpus"] or 0
    container.dir = flags["workdir"] or ""
    container.user = flags["user"] or ""
    container.tty = flags["tty"]
    container.open_stdin = flags["interactive"]
    spec.endpoint.ports.extend(port for ports in flags["publish"] for port in ports)
    _limit(spec.task, flags)
    try:
        apply_health(container, flags)
    except SpecError as error:
        raise CliError(str(error), EXIT_USAGE) from None
    return spec


def _limit(task: api.TaskSpec, flags: Mapping[str, Any]) -> None:
    """What the container may do, and how it is ended."""
    container = task.container
    add, drop = effective_capabilities(flags["cap_add"], flags["cap_drop"])
    container.capability_add.extend(add)
    container.capability_drop.extend(drop)
    container.dns.nameservers.extend(flags["dns"])
    container.dns.options.extend(flags["dns_option"])
    container.dns.search.extend(flags["dns_search"])
    container.groups.extend(flags["group_add"])
    container.sysctls.update(to_map(flags["sysctl"]))
    container.ulimits.extend({ulimit.name: ulimit for ulimit in flags["ulimit"]}.values())
    container.stop_signal = flags["stop_signal"] or ""
    if flags["stop_timeout"] is not None:
        container.stop_grace_period_ns = flags["stop_timeout"] * NS_PER_SECOND
    task.resources.pids_limit = max(flags["pids_limit"] or 0, 0)


def _mount(text: str) -> api.Mount:
    """Parse the [SOURCE:]TARGET[:ro] value of --volume, or raise CliError."""
    parts = text.split(":")
    source, target = ("", parts[0]) if len(parts) == 1 else (parts[0], parts[1])
    options = set(parts[2].split(",") if len(parts) > 2 else ())
    if source.startswith("."):
        source = os.path.abspath(source)  # noqa: PTH100 - a Path keeps its ".."
    is_bind = source.startswith("/")
    known = _VOLUME_OPTIONS | (_PROPAGATIONS if is_bind else {"nocopy"})
    if len(parts) > 3 or not target.startswith("/") or options - known:
        raise CliError(f"invalid volume specification: '{text}': SOURCE:TARGET[:ro]", EXIT_USAGE)
    return api.Mount(
        type=api.MOUNT_TYPE_BIND if is_bind else api.MOUNT_TYPE_VOLUME,
        source=source,
        target=target,
        read_only="ro" in options,
        bind_propagation=next(iter(options & _PROPAGATIONS), ""),
        volume_no_copy="nocopy" in options,
    )


def _follow_until_exit(client: Client, service_id: str) -> ExitStatus:
    """Print the container's log until it exits. Unlike attaching, this survives a failover."""
    status = LogFollower(client, service_id).wait_for_exit().status
    code = status.container.exit_code if status.container.HasField("exit_code") else None
    # An error together with exit code 0 means that the container failed to start.
    never_ran = code == 0 and bool(status.err)
    return ExitStatus(None if never_ran else code, status.err or ("" if code else status.message))
