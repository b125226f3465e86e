"""The `swarmctl run` command, which starts one container on any suitable node.

The container is stored as a service with one replica that isn't restarted by default.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from swarm import api
from swarm.cli.container.attach import ExitStatus, attach_to, check_terminal, detach_keys_option
from swarm.cli.container.list import describe_wait
from swarm.cli.container.logs import LogFollower
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import EXIT_INTERRUPTED, EXIT_USAGE, CliError, print_warnings
from swarm.cli.framework.flags import docker_bool_option
from swarm.cli.framework.session import Session
from swarm.cli.service.create import read_env_flags
from swarm.cli.service.flags import RUN, spec_flags
from swarm.cli.service.spec import apply_flags
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.container_lookup import read_container
from swarm.client.operations.containers import remove_if_exists
from swarm.client.operations.names import call_with_name
from swarm.client.registry_logins import registry_auth
from swarm.model.containers.detach_keys import DetachKeys
from swarm.model.docker.mounts import parse_tmpfs
from swarm.model.services.containers import REMOVE_AFTER_NS, has_started, new_container_spec


@docker_command(
    "run",
    usage="[OPTIONS] IMAGE [COMMAND] [ARG...]",
    help="Create and run a new container from an image",
    trailing_command=True,
    unsupported=(
        "-a", "--annotation", "--attach", "--blkio-weight-device",
        "--blkio-weight", "-c", "--cgroup-parent", "--cgroupns",
        "--cidfile", "--cpu-period", "--cpu-quota", "--cpu-rt-period",
        "--cpu-rt-runtime", "--cpu-shares", "--cpuset-cpus",
        "--cpuset-mems", "--device-cgroup-rule", "--device-read-bps",
        "--device-read-iops", "--device-write-bps", "--device-write-iops",
        "--disable-content-trust", "--domainname", "--expose",
        "--ip6", "--isolation", "--label-file",
        "--link-local-ip", "--log-driver", "--log-opt",
        "--mac-address", "--memory-reservation", "--memory-swap",
        "--memory-swappiness",
        "--oom-kill-disable", "--oom-score-adj", "-P",
        "--platform", "--publish-all", "--pull",
        "--runtime", "--sig-proxy", "--storage-opt",
        "--use-api-socket", "--userns", "--uts", "--volume-driver",
        "--volumes-from",
    ),
)  # fmt: skip
@docker_bool_option("--detach", "-d", help="Run container in background and print container ID")
@detach_keys_option
@docker_bool_option("--quiet", "-q", help="Suppress the pull output (always on)")
@docker_bool_option(
    "--rm",
    help="Automatically remove the container and its associated anonymous volumes when it exits",
)
@spec_flags(RUN)
@click.argument("image")
@click.argument("command", nargs=-1)
@click.pass_obj
def run(
    session: Session,
    image: str,
    command: tuple[str, ...],
    detach: bool,
    rm: bool,
    detach_keys: DetachKeys,
    **flags: Any,
) -> int:
    if rm and flags["restart"] and flags["restart"].condition != api.RESTART_CONDITION_NONE:
        raise CliError("conflicting options: cannot specify both --restart and --rm", EXIT_USAGE)
    if flags["tty"] and flags["interactive"] and not detach:
        check_terminal()
    flags["env"] = read_env_flags(flags, session.environment)
    spec = _build_spec(image, command, flags)
    by_stream = not detach and bool(flags["tty"] or flags["interactive"])
    spec.task.container.attach_first = by_stream
    if rm:
        spec.remove_after_ns = 0 if detach else REMOVE_AFTER_NS
    client = session.client
    auth = registry_auth(session.environment, image) if flags["with_registry_auth"] else ""
    try:
        if spec.task.container.mounts:
            # This loads the code for Compose files, which most runs don't need.
            from swarm.client.operations.files.project_files import refuse_local_mounts

            refuse_local_mounts(client, spec, str(Path.cwd()))
        answer = call_with_name(spec, lambda: client.services.create(spec, registry_auth=auth))
        print_warnings(answer.warnings)
        service_id = answer.service.service.id
    except SwarmError as error:
        raise CliError(error.message, EXIT_USAGE) from None
    if detach:
        click.echo(service_id)
        await_start(client, service_id)
        return 0
    return run_in_foreground(client, service_id, spec, detach_keys, rm=rm)


def run_in_foreground(
    client: Client, service_id: str, spec: api.ServiceSpec, keys: DetachKeys, *, rm: bool
) -> int:
    """Connect a new container to the terminal and return its exit code. Ctrl-C stops it."""
    try:
        if spec.task.container.attach_first:
            name, stdin = spec.annotations.name, spec.task.container.open_stdin
            ended = attach_to(client, service_id, name, stdin=stdin, keys=keys).run()
        else:
            ended = _follow_until_exit(client, service_id)
    except KeyboardInterrupt:
        if rm:
            remove_if_exists(client, service_id)
        else:
            client.containers.stop(service_id)
        return EXIT_INTERRUPTED
    if ended is None:
        return 0
    if rm:
        remove_if_exists(client, service_id)
    return ended.report()


def _build_spec(image: str, command: Sequence[str], flags: Mapping[str, Any]) -> api.ServiceSpec:
    spec = new_container_spec()
    spec.task.container.CopyFrom(api.ContainerSpec(image=image, args=command, dns=api.DnsConfig()))
    try:
        apply_flags(spec, flags, RUN)
    except CliError as error:
        raise CliError(error.message, EXIT_USAGE) from None
    if flags["network_alias"]:
        _first_network(spec, "--network-alias").aliases.extend(flags["network_alias"])
    if flags["ip"]:
        _first_network(spec, "--ip").fixed_address = flags["ip"]
    if flags["link"]:
        _first_network(spec, "--link").links.extend(flags["link"])
    if flags["shm_size"]:
        shared = f"/dev/shm:mode=1777,size={flags['shm_size']}"  # noqa: S108 - a container path
        spec.task.container.mounts.append(parse_tmpfs(shared))
    return spec


def _first_network(spec: api.ServiceSpec, flag: str) -> api.NetworkReference:
    if not spec.task.networks:
        raise CliError(f"{flag} needs --network", EXIT_USAGE)
    return spec.task.networks[0]


def await_start(client: Client, service_id: str) -> None:
    """Wait until the container starts or has to wait for a node.

    Raise CliError if the container fails to start.
    """
    tables = [api.TABLE_SERVICE, api.TABLE_TASK]
    with suppress(NotFoundError):  # With --rm, the container may be gone already.
        for _ in client.cluster.watch(api.WatchRequest(tables=tables, service_id=service_id)):
            container = read_container(client, client.services.get(service_id))
            if container.task is not None and has_started(container.task.task):
                return
            if container.state == "exited":
                raise CliError(f"swarmctl: {container.status.err or 'it was stopped'}", EXIT_USAGE)
            if container.status.err:
                click.echo(describe_wait(container.status), err=True)
                return


def _follow_until_exit(client: Client, service_id: str) -> ExitStatus:
    """Follow the container's log until the container exits, even across a manager failover."""
    status = LogFollower(client, service_id).wait_for_exit().status
    code = status.container.exit_code if status.container.HasField("exit_code") else None
    # An error with exit code 0 means that the container failed to start or was interrupted.
    never_ran = code == 0 and bool(status.err)
    reason = "" if status.has_exited else status.err or ("" if code else status.message)
    return ExitStatus(None if never_ran else code, reason)
