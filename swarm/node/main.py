"""The command line and main loop of swarmd, the daemon that runs on every node."""

import asyncio
import faulthandler
import fcntl
import gc
import logging
import os
import signal
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from swarm.host.background import Background
from swarm.host.priority import (
    avoid_oom_killer,
    keep_code_in_memory,
    prefer_this_process,
    prefer_this_session,
)
from swarm.host.sockets.listener import allow_many_connections
from swarm.model.nodes.host_access import ALLOW_HELP
from swarm.model.nodes.runtimes import RUNTIME_HELP
from swarm.node import config as settings
from swarm.node.agent_process import Stop
from swarm.node.config import ConfigError, NodeConfig, reload_config
from swarm.node.errors import EXPECTED_ERRORS, StateError, StateFormatError
from swarm.node.state_format import check_format, record_format
from swarm.node.systemd import Supervisor, is_machine_stopping
from swarm.version import VERSION

if TYPE_CHECKING:
    from swarm.node.node import Node

log = logging.getLogger(__name__)

_EXIT_USAGE = 125
"""The exit code for a wrong setting or state folder. systemd doesn't restart swarmd after it."""

GRPC_SETTINGS = {
    # Hide gRPC's internal log messages, except for errors that explain a crash.
    "GRPC_VERBOSITY": "ERROR",
    # Keep outgoing connections off gRPC's event engine, which wakes two extra threads for every
    # message received and one for every message sent. See docs/design/raft.md.
    "GRPC_EXPERIMENTS": "-event_engine_client",
}
"""Default environment variables for gRPC, which reads them when it is imported."""


# In a help text, the character \b keeps click from joining the lines of a paragraph.
_EXAMPLE = "\b\nExample:\n  # Check if this machine can run swarm\n  swarmd check"


@click.group(
    epilog=_EXAMPLE,
    invoke_without_command=True,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.option("--config", metavar="FILE", help="Read the settings from this TOML file")
@click.option("--state-dir", metavar="DIR", help="Keep the state of this node in this folder")
@click.option("--socket", metavar="PATH", help="Create the unix socket for swarmctl here")
@click.option("--docker-socket", metavar="PATH", help="Create the socket for Docker's clients here")
@click.option("--group", metavar="NAME", help="Let the members of this group use the sockets")
@click.option(
    "--listen-addr", metavar="ADDR", help="Listen on this HOST[:PORT] (default 0.0.0.0:2377)"
)
@click.option(
    "--advertise-addr", metavar="ADDR", help="Tell other nodes to use this address or interface"
)
@click.option(
    "--data-path-addr", metavar="ADDR", help="Use this address or interface for overlay networks"
)
@click.option(
    "--metrics-addr",
    metavar="ADDR",
    help="Serve Prometheus metrics on this HOST[:PORT] (port 9323)",
)
@click.option(
    "--registry-addr",
    metavar="ADDR",
    help="Serve the registry on this address or interface (port 2381)",
)
@click.option(
    "--hostname", metavar="NAME", help="Set the name of this node (default: the machine's)"
)
@click.option(
    "--hardware-id", metavar="TEXT", help="Tell this machine from its clones by this text"
)
@click.option("--runtime", metavar="NAME", help=RUNTIME_HELP)
@click.option(
    "--label", multiple=True, metavar="K=V", help="Set a label, to choose nodes with --constraint"
)
@click.option(
    "--log-level",
    metavar="LEVEL",
    help='Set the logging level ("debug", "info", "warning", "error")',
)
@click.option(
    "--election-ticks",
    type=int,
    metavar="N",
    help="Elect a leader after this many tenths of a second of silence (default 7)",
)
@click.option(
    "--heartbeat-ticks",
    type=int,
    metavar="N",
    help="Send heartbeats this often, in tenths of a second (default 1)",
)
@click.option("--cpus", type=float, metavar="N", help="Offer this many CPUs instead of all")
@click.option("--memory-bytes", type=int, metavar="N", help="Offer this much memory instead of all")
@click.option(
    "--node-generic-resource",
    multiple=True,
    metavar="KIND=VALUE",
    help="Offer a resource: KIND=COUNT, or KIND=NAME for each one",
)
@click.option("--allow", multiple=True, metavar="KINDS", help=ALLOW_HELP)
@click.option(
    "--clean-disk-above",
    type=int,
    metavar="PERCENT",
    help="Remove unneeded files if the disk is fuller than this (default 80)",
)
@click.option(
    "--pool-free-bytes",
    type=int,
    metavar="N",
    help="Keep up to this much free in the btrfs pool, or 0 for no pool (default 20 GiB)",
)
@click.option(
    "--log-budget-bytes",
    type=int,
    metavar="N",
    help="Keep this much of the tasks' logs (default a tenth of the disk, up to 4 GiB)",
)
@click.option(
    "--insecure-registry",
    multiple=True,
    metavar="HOST:PORT",
    help="Allow a registry, or a subnet of them, without TLS or a trusted certificate",
)
@click.option("--localhost-lock", metavar="FILE", hidden=True)
@click.version_option(VERSION, prog_name="swarmd")
@click.pass_context
def command(ctx: click.Context, **flags: Any) -> None:
    """Run this machine as a node of a cluster.

    After SIGTERM, containers keep running, unless systemd is shutting the machine down. SIGINT
    stops them. SIGHUP makes swarmd read labels, log level, resources, insecure registries and the
    allowed host access from the settings again.
    """
    given = {name: value for name, value in flags.items() if value not in (None, ())}
    try:
        config = settings.load_config(given, os.environ)
    except ConfigError as error:
        sys.exit(_print_error(str(error), _EXIT_USAGE))
    except OSError as error:
        sys.exit(_print_error(_error_text(error)))
    if ctx.invoked_subcommand is None:
        _run_daemon(config, given)
    ctx.obj = config


@command.command(epilog=_EXAMPLE)
@click.pass_obj
def check(config: NodeConfig) -> None:
    """Check if this machine can be a node.

    Lines that don't begin with "ok" say what to fix. The exit code is 1 if a node can't run here.
    """
    from swarm.node.check import check_machine

    logging.disable(logging.WARNING)  # The findings say the same.
    try:
        text, is_fit = check_machine(config)
    finally:
        logging.disable(logging.NOTSET)
    click.echo(text)
    sys.exit(0 if is_fit else 1)


def _run_daemon(config: NodeConfig, given: Mapping[str, Any]) -> None:
    """Run swarmd until it is stopped. `given` holds the command-line flags, kept for reloads."""
    supervisor = Supervisor(os.environ)
    try:
        lock = _lock_state_dir(config.state_dir)
    except StateFormatError as error:
        sys.exit(_print_error(str(error), _EXIT_USAGE))
    except EXPECTED_ERRORS as error:
        sys.exit(_print_error(_error_text(error)))
    logging.basicConfig(
        level=config.log_level.upper(),
        format="%(asctime)s %(levelname)s %(message)s",
        stream=sys.stderr,
    )
    # Our interceptor already logs failed calls. gRPC would only add tracebacks for clients that
    # have disconnected.
    logging.getLogger("grpc").setLevel(logging.CRITICAL)
    prefer_this_session()
    prefer_this_process()
    avoid_oom_killer()
    allow_many_connections()
    with lock:
        sys.exit(asyncio.run(_run_node(config, given, supervisor)))


async def _run_node(config: NodeConfig, given: Mapping[str, Any], supervisor: Supervisor) -> int:
    # gRPC must be imported after its environment variables are set. The import is slow, so delaying
    # it also lets us report invalid flags quickly.
    os.environ.update(GRPC_SETTINGS | os.environ)
    gc.disable()  # Imports leave no garbage, so collections would only slow the start down.
    from swarm.manager.api.calls.authorization import check_certificates
    from swarm.manager.api.calls.interceptor import Interceptor
    from swarm.node.daemon_api import ControlOnSocket, DaemonApi
    from swarm.node.docker_socket import DockerSockets
    from swarm.node.listeners import serve_socket
    from swarm.node.local_socket import LocalSocket
    from swarm.node.node import Node
    from swarm.security.tls import local_server_credentials

    gc.freeze()
    gc.enable()
    keep_code_in_memory()
    stop = asyncio.Event()
    received: set[signal.Signals] = set()

    def on_stop_signal(number: signal.Signals) -> None:
        received.add(number)
        log.info("%s: swarmd ends", number.name)
        supervisor.notify_stopping()
        stop.set()

    def on_sighup() -> None:
        if node is not None and not stop.is_set():
            with supervisor.reloading():
                _reload_settings(node, given)

    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, on_stop_signal, number)
    loop.add_signal_handler(signal.SIGHUP, on_sighup)
    node, server, front = None, None, None
    docker_sockets, background = DockerSockets(config), Background()
    try:
        front = LocalSocket(config.socket, config.state_dir / "socket", config.group)
        front.check()
        await docker_sockets.open()
        node = Node(config)
        daemon_api = node.manager.daemon_api = DaemonApi(node)
        await node.start()
        interceptor = Interceptor(check_certificates(lambda: ""))
        server = await serve_socket(
            front.behind, local_server_credentials(), interceptor, daemon_api, ControlOnSocket(node)
        )
        await front.start()
        docker_sockets.serve()
        if config.metrics_addr:
            from swarm.node.metrics import MetricsPage

            background.spawn(MetricsPage(node).serve())
        log.info("swarmd is ready on %s", config.socket)
        if not stop.is_set():
            supervisor.notify_ready(f"answers on {config.socket}")
        await stop.wait()
    except EXPECTED_ERRORS as error:
        return _print_error(_error_text(error))
    finally:
        await background.cancel()
        # Stop the node before its sockets, so that leadership is transferred before clients are
        # disconnected.
        if node is not None:
            await node.stop(await _choose_stop(received))
        await docker_sockets.close()
        if front is not None:
            await front.stop()
        if server is not None:
            await server.stop(0)
        supervisor.close()
    return 0


async def _choose_stop(received: set[signal.Signals]) -> Stop:
    """Return what the signals that swarmd has received mean for its tasks."""
    if not received:
        return Stop.SILENTLY
    # SIGINT stands for a shutdown on machines without systemd, such as our container image.
    if signal.SIGINT in received or await asyncio.to_thread(is_machine_stopping):
        log.info("The node shuts down. Its tasks are stopped, each within its grace period.")
        return Stop.SHUTDOWN
    return Stop.RESTART


def _reload_settings(node: "Node", given: Mapping[str, Any]) -> None:
    """Reload the configuration. If it is invalid, log an error and keep the old one."""
    try:
        reloaded = reload_config(node.identity.config, settings.load_config(given, os.environ))
    except (ConfigError, OSError) as error:
        log.error("SIGHUP: The settings were not changed: %s", _error_text(error))
        return
    logging.getLogger().setLevel(reloaded.config.log_level.upper())
    node.apply_config(reloaded.config)
    log.info("SIGHUP: changed settings: %s", ", ".join(reloaded.changed) or "none")
    if reloaded.needs_restart:
        names = ", ".join(reloaded.needs_restart)
        log.warning("SIGHUP: These settings change when swarmd is restarted: %s", names)


def _print_error(reason: str, exit_code: int = 1) -> int:
    print(f"swarmd: {reason}", file=sys.stderr)  # noqa: T201
    return exit_code


def _error_text(error: Exception) -> str:
    if isinstance(error, OSError) and error.filename:
        return f"{error.filename}: {error.strerror}"
    return str(error)


def _lock_state_dir(folder: Path) -> Any:
    """Lock the state folder against other daemons, or raise StateError."""
    check_format(folder)
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    except FileExistsError:
        raise StateError(f"{folder} is not a folder. Choose another with --state-dir.") from None
    record_format(folder)
    handle = (folder / "lock").open("a")
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        handle.close()
        raise StateError(
            f"Another swarmd already uses {folder}. Stop it, or choose another folder with "
            "--state-dir."
        ) from None
    except OSError as error:
        # Some network file systems don't support locks, so this error is no sign of another swarmd.
        handle.close()
        raise StateError(
            f"Can't lock {folder} ({error.strerror}). Choose a folder on a local disk with "
            "--state-dir."
        ) from None
    return handle


def main() -> None:
    faulthandler.enable()  # print a traceback on a segmentation fault
    try:
        sys.exit(command.main(prog_name="swarmd", standalone_mode=False))
    except click.UsageError as error:
        reason = error.format_message().rstrip(".")
        sys.exit(
            _print_error(f"{reason[:1].lower()}{reason[1:]}; see 'swarmd --help'", _EXIT_USAGE)
        )
    except click.Abort:
        sys.exit(130)


if __name__ == "__main__":
    main()
