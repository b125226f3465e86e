"""`swarmctl swarm`: creates, joins, configures and leaves a cluster."""

from __future__ import annotations

from collections.abc import Mapping

import click

from swarm import api
from swarm.cli.cluster.ca import ca
from swarm.cli.cluster.flags import SETTINGS, address_flags, machine_flags, read_address_flags
from swarm.cli.cluster.unlock_keys import print_unlock_key, read_unlock_key
from swarm.cli.framework.command import DockerGroup, was_given
from swarm.cli.framework.errors import EXIT_USAGE, CliError, print_warnings
from swarm.cli.framework.flags import (
    DURATION,
    INT,
    STRING,
    UINT,
    Value,
    docker_bool_option,
    list_option,
    option_group,
)
from swarm.cli.framework.input_files import read_stdin_line
from swarm.cli.framework.pruning import ask_at_terminal
from swarm.cli.framework.session import Session
from swarm.cli.service.values import int_between
from swarm.client import Client
from swarm.client.connection import retry_on_conflict
from swarm.model.failover import parse_failover
from swarm.model.networks.networks import (
    DEFAULT_ADDRESS_POOL,
    DEFAULT_DATA_PATH_PORT,
    DEFAULT_SUBNET_LENGTH,
)
from swarm.model.quoting import quote_word
from swarm.model.services import defaults

_UNITS = "(ns|us|ms|s|m|h)"
_UNSUPPORTED_SETTINGS = ("--external-ca",)


swarm = DockerGroup("swarm", help="Manage Swarm")
swarm.add_command(ca)


def _check_failover(text: str) -> str:
    """Refuse a wrong value before `init` installs anything on a machine."""
    parse_failover(text)
    return text


_setting_flags = option_group(
    docker_bool_option(
        "--autolock",
        default=None,
        help="Enable manager autolocking (requiring an unlock key to start a stopped manager)",
    ),
    click.option(
        "--cert-expiry",
        type=DURATION,
        help=f"Validity period for node certificates {_UNITS} (default 2160h0m0s)",
    ),
    click.option(
        "--dispatcher-heartbeat",
        type=DURATION,
        help=f"Dispatcher heartbeat period {_UNITS} (default 1s)",
    ),
    click.option(
        "--failover",
        type=Value("string", _check_failover),
        help="Let a standby take over after a wait such as 5m, which loses the last writes "
        '("manual" asks you, "off" keeps no standby) (default "manual")',
    ),
    click.option(
        "--max-snapshots", type=UINT, help="Number of additional Raft snapshots to retain"
    ),
    click.option(
        "--snapshot-interval",
        type=UINT,
        help="Number of log entries between Raft snapshots (default 10000)",
    ),
    click.option("--task-history-limit", type=INT, help="Task history retention limit (default 5)"),
)

_OLD_MANAGERS_WARNING = (
    "Keep the old managers switched off until the new cluster is complete. They could elect "
    "another leader, and changes that you make there would be lost."
)


@swarm.command(
    "init",
    help="Initialize a swarm",
    epilog="Without an address, this machine becomes the first manager. With addresses, swarm is "
    "installed on those machines through SSH. The first three become managers, or only the first "
    "if there are fewer. --allow and --plan need addresses, as in `swarmctl init --plan "
    "ssh://root@n1 ssh://root@n2 ssh://root@n3`.",
    unsupported=_UNSUPPORTED_SETTINGS,
)
@click.option(
    "--data-path-port",
    type=int_between(0, 65535),
    help=f"Port number to use for data path traffic (default {DEFAULT_DATA_PATH_PORT})",
)
@list_option(
    "--default-addr-pool",
    help=f"Default address pool in CIDR format (default {DEFAULT_ADDRESS_POOL})",
)
@click.option(
    "--default-addr-pool-mask-length",
    type=int_between(1, 32),
    help=f"Default address pool subnet mask length (default {DEFAULT_SUBNET_LENGTH})",
)
@address_flags
@_setting_flags
@docker_bool_option("--force-new-cluster", help="Force create a new cluster from current state")
@machine_flags
@click.argument("machines", metavar="ssh://USER@HOST", nargs=-1)
@click.pass_context
def init(
    ctx: click.Context,
    machines: tuple[str, ...],
    allow: tuple[str, ...],
    plan: bool,
    force_new_cluster: bool,
    data_path_port: int | None,
    default_addr_pool: tuple[str, ...],
    default_addr_pool_mask_length: int | None,
    autolock: bool | None,
    cert_expiry: int | None,
    dispatcher_heartbeat: int | None,
    failover: str | None,
    max_snapshots: int | None,
    snapshot_interval: int | None,
    task_history_limit: int | None,
    **addresses: str | None,
) -> None:
    session: Session = ctx.obj
    if machines:
        from swarm.cli.machines.setup import init_machines

        ctx.exit(init_machines(ctx, machines))
    if allow or plan:
        raise CliError("--allow and --plan need machines, such as ssh://root@n1.", EXIT_USAGE)
    if force_new_cluster:
        _reject_settings(ctx)
    history = defaults.TASK_HISTORY_LIMIT if task_history_limit is None else task_history_limit
    request = api.InitRequest(
        **read_address_flags(addresses),
        certificate_expiry_ns=cert_expiry or defaults.CERTIFICATE_EXPIRY_NS,
        heartbeat_period_ns=dispatcher_heartbeat or defaults.HEARTBEAT_PERIOD_NS,
        task_history_limit=history,
        snapshot_interval=snapshot_interval or defaults.SNAPSHOT_INTERVAL,
        max_snapshots=max_snapshots or 0,
        force_new_cluster=force_new_cluster,
        auto_lock=bool(autolock),
        failover=failover or "",
        network=api.NetworkSettings(
            address_pools=[pool.strip() for text in default_addr_pool for pool in text.split(",")],
            subnet_length=default_addr_pool_mask_length or 0,
            data_path_port=data_path_port or 0,
        ),
    )
    answer = session.client.daemon.init(request)
    session.client.daemon.await_ready(answer.node_id)
    click.echo(f"Swarm initialized: current node ({answer.node_id}) is now a manager.\n")
    _print_join_line("worker", answer.worker_token, answer.join_address)
    click.echo(
        "To add a manager to this swarm, run 'swarmctl swarm join-token manager' and follow the "
        "instructions."
    )
    if force_new_cluster:
        print_warnings([_OLD_MANAGERS_WARNING])
    if autolock:
        click.echo()
        print_unlock_key(answer.unlock_key)


def _reject_settings(ctx: click.Context) -> None:
    """Reject flags that change cluster settings, since --force-new-cluster can't apply them."""
    for name in ("data_path_port", "default_addr_pool", "default_addr_pool_mask_length"):
        if was_given(ctx, name):
            raise CliError(f"--{name.replace('_', '-')} can't be changed in an existing cluster.")
    for name in ("availability", *SETTINGS):
        if was_given(ctx, name):
            flag = name.replace("_", "-")
            verb = "node update" if name == "availability" else "swarm update"
            raise CliError(
                f"--{flag} can't be used with --force-new-cluster, which keeps all settings. "
                f"Run 'swarmctl {verb} --{flag}' afterwards."
            )


def _print_join_line(role: str, token: str, address: str) -> None:
    click.echo(f"To add a {role} to this swarm, run the following command:\n")
    click.echo(f"    swarmctl swarm join --token {token} {quote_word(address)}\n")


@swarm.command("join", help="Join a swarm as a node and/or manager")
@address_flags
@click.option("--token", type=STRING, help="Token for entry into the swarm")
@click.argument("remote", metavar="HOST:PORT")
@click.pass_obj
def join(session: Session, remote: str, token: str | None, **addresses: str | None) -> None:
    if token == "-":  # noqa: S105 - where it comes from
        token = read_stdin_line()
    if not token:
        raise CliError(
            "A join token is needed. Run 'swarmctl swarm join-token worker' on a manager, "
            "then use --token SWMTKN-1-…"
        )
    managers = [text.strip() for text in remote.split(",") if text.strip()]
    request = api.JoinRequest(
        token=token, remote_addresses=managers, **read_address_flags(addresses)
    )
    answer = session.client.daemon.join(request)
    role = "manager" if answer.role == api.NODE_ROLE_MANAGER else "worker"
    click.echo(f"This node joined a swarm as a {role}.")


@swarm.command("join-token", help="Manage join tokens")
@docker_bool_option("--quiet", "-q", help="Only display token")
@docker_bool_option("--rotate", help="Rotate join token")
@click.argument("role", metavar="(worker|manager)")
@click.pass_obj
def join_token(session: Session, role: str, quiet: bool, rotate: bool) -> None:
    if role not in ("worker", "manager"):
        raise CliError(f"unknown role {role}")
    answer = session.client.cluster.join_tokens(
        rotate_worker=rotate and role == "worker", rotate_manager=rotate and role == "manager"
    )
    token = answer.worker if role == "worker" else answer.manager
    if quiet:
        click.echo(token)
        return
    if rotate:
        click.echo(f"Successfully rotated {role} join token.\n")
    address = answer.join_addresses[0] if answer.join_addresses else "HOST:2377"
    _print_join_line(role, token, address)


@swarm.command("leave", help="Leave the swarm")
@docker_bool_option("--force", "-f", help="Force this node to leave the swarm, ignoring warnings")
@click.pass_obj
def leave(session: Session, force: bool) -> None:
    aside = session.client.daemon.leave(force=force).cloned_data_dir
    click.echo("Node left the swarm.")
    if aside:
        click.echo(f"The old node's data is in {aside}. Delete it only if another machine has it.")


@swarm.command("resume", help="Continue as the same node after the hardware has changed")
@click.option("--advertise-addr", type=STRING, help="Give the node this address or interface")
@click.pass_obj
def resume(session: Session, advertise_addr: str | None) -> None:
    daemon = session.client.daemon
    if daemon.info().is_foreign_machine:
        ask_at_terminal(
            "This machine takes the node over, with the data on this disk. Switch the node's "
            "former machine off first."
        )
    daemon.resume(advertise_addr or "")
    click.echo("This machine is the node now.")


@swarm.command("update", help="Update the swarm", unsupported=_UNSUPPORTED_SETTINGS)
@_setting_flags
@click.option(
    "--rebalance-after",
    type=DURATION,
    help="Move tasks to a node once it has been ready this long, 0 for never (default 2m0s)",
)
@click.pass_context
def update(ctx: click.Context, **settings: int | str | None) -> None:
    if all(settings[name] is None for name in SETTINGS):
        click.echo(ctx.get_help())
        return
    session: Session = ctx.obj
    retry_on_conflict(lambda: _update_cluster(session.client, settings))
    click.echo("Swarm updated.")
    if settings["autolock"]:
        print_unlock_key(session.client.cluster.unlock_key())


def _update_cluster(client: Client, settings: Mapping[str, int | str | None]) -> None:
    cluster = client.cluster.get().cluster
    for name, field in SETTINGS.items():
        if settings[name] is not None:
            setattr(cluster.spec, field, settings[name])
    client.cluster.update(cluster.meta.version, cluster.spec)


@swarm.command("unlock", help="Unlock swarm")
@click.pass_obj
def unlock(session: Session) -> None:
    session.client.daemon.unlock(read_unlock_key())


@swarm.command("unlock-key", help="Manage the unlock key")
@docker_bool_option("--quiet", "-q", help="Only display token")
@docker_bool_option("--rotate", help="Rotate unlock key")
@click.pass_obj
def unlock_key(session: Session, quiet: bool, rotate: bool) -> None:
    key = session.client.cluster.unlock_key(rotate=rotate)
    if not key:
        raise CliError("no unlock key is set")
    if quiet:
        click.echo(key)
        return
    if rotate:
        click.echo("Successfully rotated manager unlock key.\n")
    print_unlock_key(key)
