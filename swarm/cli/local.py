"""`swarmctl local`: manages a test cluster on this machine and injects failures into it."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path

import click

from swarm.cli.cluster.flags import allow_option
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError
from swarm.cli.output.tables import Column, Columns, print_list
from swarm.local import cluster as clusters
from swarm.local import partition, processes, record
from swarm.local.errors import LocalError
from swarm.local.record import LocalCluster
from swarm.model.nodes.runtimes import RUNTIME_HELP
from swarm.model.quoting import quote_word
from swarm.model.text import format_count

_COLUMNS: Columns[clusters.NodeState] = (
    Column("Name", "NAME", lambda one: one.node.name),
    Column("Role", "ROLE", lambda one: one.node.role),
    Column("Leader", "LEADER", lambda one: "Leader" if one.leader else ""),
    Column("Address", "ADDRESS", lambda one: one.node.host),
    Column("PID", "PID", lambda one: str(one.pid or "")),
    Column("State", "STATE", lambda one: one.state),
    Column("Socket", "SOCKET", lambda one: str(one.node.socket), default=False),
    Column("StateDir", "STATE DIR", lambda one: str(one.node.state_dir), default=False),
)


class _LocalGroup(DockerGroup):
    """Reports the errors of all `local` commands as CliError."""

    def invoke(self, ctx: click.Context) -> object:
        if sys.platform != "linux":
            raise CliError("A local cluster needs Linux. Run this command in a virtual machine.")
        try:
            return super().invoke(ctx)
        except LocalError as error:
            raise CliError(str(error)) from error
        except PermissionError as error:
            raise CliError(
                f"Permission denied for {error.filename}. If you created the cluster with sudo, "
                'begin this command with `sudo "$(command -v swarmctl)"`.'
            ) from error


local = _LocalGroup("local", help="Manage a test cluster on this machine")


_runtime_option = click.option("--runtime", type=flags.STRING, default="auto", help=RUNTIME_HELP)
_dir_option = click.option(
    "--dir",
    "folder",
    type=flags.metavar("DIR"),
    help="Use this folder (default $SWARM_LOCAL_DIR or ~/.local/state/swarm/local)",
)


@local.command("up", help="Start a test cluster on this machine")
@click.option("--managers", type=flags.UINT, default="3", help="Start this many managers")
@click.option("--workers", type=flags.UINT, default="2", help="Start this many workers")
@_runtime_option
@allow_option
@flags.docker_bool_option("--metrics", help="Serve Prometheus metrics on port 9323 of each node")
@_dir_option
def up(
    managers: int,
    workers: int,
    runtime: str,
    allow: tuple[str, ...],
    metrics: bool,
    folder: str | None,
) -> None:
    if managers < 1:
        raise CliError("A cluster needs at least one manager. Use --managers 1 or more.")
    with _sigterm_interrupts():
        made = clusters.up(
            _cluster_dir(folder),
            managers,
            workers,
            runtime,
            click.echo,
            ",".join(allow),
            metrics=metrics,
        )
    nodes = format_count(len(made.nodes), "node")
    click.echo(f"The cluster is ready: {nodes}, runtime {made.runtime}")
    click.echo(f"Published ports answer on {made.nodes[0].host}, and on localhost if free there")
    if metrics:
        click.echo(
            f"The first node's metrics are at http://{made.nodes[0].metrics_address}/metrics"
        )
    option = f" --dir {quote_word(folder)}" if folder else ""
    click.echo(f'To use it: eval "$(swarmctl local env{option})"')
    click.echo("To watch it in your browser, then run: swarmctl ui")
    click.echo(f"To remove it:  swarmctl local down{option}")


@local.command("down", aliases=("rm",), help="Stop and delete the test cluster")
@_dir_option
def down(folder: str | None) -> None:
    with _sigterm_interrupts():
        variables = _find_variables_pointing_to(_cluster_dir(folder))
        clusters.down(_cluster_dir(folder))
    if variables:
        click.echo(
            f"This shell still points to the removed cluster. Run: unset {' '.join(variables)}",
            err=True,
        )


def _find_variables_pointing_to(folder: Path) -> list[str]:
    """Return the names of the variables that `local env` has set for the cluster in `folder`."""
    try:
        cluster = record.load(folder)
    except LocalError:
        return []  # `down` reports or removes a missing or broken record.
    names = ["SWARM_HOST"] if os.environ.get("SWARM_HOST") == ",".join(cluster.hosts) else []
    docker_hosts = [f"unix://{manager.docker_socket}" for manager in cluster.managers]
    if os.environ.get("DOCKER_HOST") in docker_hosts:
        names += ["DOCKER_HOST", "DOCKER_BUILDKIT"]
    return names


@local.command("ps", aliases=("ls",), help="List the nodes of the test cluster")
@flags.format_option()
@flags.quiet_option("Only display names")
@_dir_option
def ps(format: str | None, quiet: bool, folder: str | None) -> None:
    states = clusters.node_states(_load_cluster(folder))
    print_list(states, _COLUMNS, format=format, quiet=quiet, quiet_field="Name")


@local.command("env", help="Print the commands that connect a shell to the test cluster")
@_dir_option
def env(folder: str | None) -> None:
    cluster = _load_cluster(folder)
    click.echo(f"export SWARM_HOST={quote_word(','.join(cluster.hosts))}")
    click.echo(f"export SWARM_LOCAL_DIR={quote_word(str(cluster.folder))}")
    # Docker's clients take only one address, so choose a manager that is running.
    manager = next(filter(processes.find_daemon, cluster.managers), cluster.managers[0])
    click.echo(f"export DOCKER_HOST={quote_word(f'unix://{manager.docker_socket}')}")
    # With BuildKit enabled, `docker build` would use the buildx plugin, if installed, instead of
    # the cluster's builder.
    click.echo("export DOCKER_BUILDKIT=0")
    option = f" --dir {quote_word(folder)}" if folder else ""
    click.echo(f'# Run this: eval "$(swarmctl local env{option})"')


@local.command(
    "kill", usage="[OPTIONS] NODE [NODE...]", help="Stop nodes immediately, as a power failure does"
)
@flags.docker_bool_option("--daemon-only", help="Keep the containers running")
@flags.docker_bool_option("--all", help="Stop all nodes")
@_dir_option
@click.argument("nodes", nargs=-1)
def kill(nodes: tuple[str, ...], daemon_only: bool, all: bool, folder: str | None) -> None:
    def act(cluster: LocalCluster, names: list[str]) -> None:
        clusters.kill(cluster, names, daemon_only=daemon_only)

    _on_nodes(act, nodes, folder, every=all, running=True)


@local.command("start", usage="[OPTIONS] NODE [NODE...]", help="Start nodes that were killed")
@flags.docker_bool_option("--all", help="Start all nodes")
@_dir_option
@click.argument("nodes", nargs=-1)
def start(nodes: tuple[str, ...], all: bool, folder: str | None) -> None:
    _on_nodes(clusters.start, nodes, folder, every=all)


@local.command(
    "pause",
    usage="[OPTIONS] NODE [NODE...]",
    help="Freeze swarmd on nodes, but keep the containers running",
)
@_dir_option
@click.argument("nodes", nargs=-1, required=True)
def pause(nodes: tuple[str, ...], folder: str | None) -> None:
    _on_nodes(clusters.pause, nodes, folder)


@local.command(
    "unpause", usage="[OPTIONS] NODE [NODE...]", help="Let swarmd continue on paused nodes"
)
@_dir_option
@click.argument("nodes", nargs=-1, required=True)
def unpause(nodes: tuple[str, ...], folder: str | None) -> None:
    _on_nodes(clusters.unpause, nodes, folder)


@local.command(
    "partition",
    usage="[OPTIONS] NODE [NODE...]",
    help="Cut nodes off from the others (needs root and nft)",
)
@_dir_option
@click.argument("nodes", nargs=-1, required=True)
def cut(nodes: tuple[str, ...], folder: str | None) -> None:
    _on_nodes(partition.cut, nodes, folder)


@local.command("heal", help="Reconnect all nodes")
@_dir_option
def heal(folder: str | None) -> None:
    cluster = _load_cluster(folder)
    with record.locked(cluster.folder):
        partition.heal(cluster)


def _on_nodes(
    act: Callable[[LocalCluster, list[str]], list[str] | None],
    nodes: tuple[str, ...],
    folder: str | None,
    *,
    every: bool = False,
    running: bool = False,
) -> None:
    """Lock the local cluster, apply `act` to the nodes, and print the affected nodes' names."""
    if every == bool(nodes):
        raise CliError("Give the names of the nodes, or --all.")
    cluster = _load_cluster(folder)
    with record.locked(cluster.folder):
        names = list(dict.fromkeys(nodes)) or _all_names(cluster, running=running)
        done = act(cluster, names)
    for name in names if done is None else done:
        click.echo(name)


def _all_names(cluster: LocalCluster, *, running: bool) -> list[str]:
    return [
        node.name
        for node in cluster.nodes
        if not running or processes.find_daemon(node) is not None
    ]


def _load_cluster(folder: str | None) -> LocalCluster:
    return record.load(_cluster_dir(folder))


def _cluster_dir(folder: str | None) -> Path:
    return Path(os.path.abspath(folder)) if folder else clusters.default_folder()  # noqa: PTH100


@contextmanager
def _sigterm_interrupts() -> Generator[None]:
    """Treat SIGTERM like Ctrl-C, so that a partly started cluster is cleaned up."""
    previous = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, previous)
