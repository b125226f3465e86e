"""swarmctl's root command. Subcommands are imported on first use."""

from __future__ import annotations

import errno
from collections.abc import Sequence

import click

from swarm.cli.framework.command import DockerGroup, LazyCommand
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import LIST, STRING, docker_bool_option
from swarm.cli.framework.run import run
from swarm.cli.framework.session import Session
from swarm.client.endpoints import CA_FILE, CERT_FILE, KEY_FILE

_VERBS = (
    ("init", "Initialize a swarm"),
    ("join", "Join a swarm as a node and/or manager"),
    ("join-token", "Manage join tokens"),
    ("leave", "Leave the swarm"),
)
_IMAGE_VERBS = (
    ("images", "ls", "List images"),
    ("load", "load", "Load an image from a tar archive or STDIN"),
    ("pull", "pull", "Download an image from a registry"),
    ("rmi", "rm", "Remove one or more images"),
    ("save", "save", "Save one or more images to a tar archive (streamed to STDOUT by default)"),
    ("tag", "tag", "Create a tag TARGET_IMAGE that refers to SOURCE_IMAGE"),
)
_CONTAINER_VERBS = (
    ("ps", "List containers started with `swarmctl run`"),
    ("rm", "Remove one or more containers"),
)
_LIFE_VERBS = (
    ("port", "List port mappings or a specific mapping for the container"),
    ("restart", "Restart one or more containers"),
    ("start", "Start one or more stopped containers"),
    ("wait", "Block until one or more containers stop, then print their exit codes"),
)
_STOP_VERBS = (
    ("kill", "Kill one or more running containers"),
    ("stop", "Stop one or more running containers"),
)
_LAZY = (
    LazyCommand("swarm", "swarm.cli.cluster.group:swarm", "Manage Swarm"),
    LazyCommand("node", "swarm.cli.node.group:node", "Manage Swarm nodes"),
    LazyCommand("service", "swarm.cli.service.group:service", "Manage Swarm services"),
    LazyCommand("stack", "swarm.cli.compose.stack:stack", "Manage Swarm stacks"),
    LazyCommand(
        "compose", "swarm.cli.compose.group:compose", "Define and run multi-container applications"
    ),
    LazyCommand("task", "swarm.cli.service.task:task", "Manage Swarm tasks"),
    LazyCommand("secret", "swarm.cli.secret:secret", "Manage Swarm secrets"),
    LazyCommand("config", "swarm.cli.config:config", "Manage Swarm configs"),
    LazyCommand(
        "events", "swarm.cli.events:events", "Get real time events from the server", is_group=False
    ),
    LazyCommand("explain", "swarm.cli.explain:explain", "Find out why something doesn't run"),
    LazyCommand("history", "swarm.cli.history:history", "Show who changed what, and when"),
    LazyCommand("image", "swarm.cli.image.group:image", "Manage images"),
    LazyCommand("container", "swarm.cli.container.group:container", "Manage containers"),
    LazyCommand("volume", "swarm.cli.volume.group:volume", "Manage volumes"),
    LazyCommand("context", "swarm.cli.cluster.context:context", "Manage contexts"),
    LazyCommand("system", "swarm.cli.cluster.system_group:system", "Manage the cluster"),
    LazyCommand("cert", "swarm.cli.cluster.cert:cert", "Manage administrators' certificates"),
    LazyCommand("cluster", "swarm.cli.cluster.backup:cluster", "Back up and restore the cluster"),
    LazyCommand("local", "swarm.cli.local:local", "Manage a test cluster on this machine"),
    *(
        LazyCommand(
            name, f"swarm.cli.cluster.group:{name.replace('-', '_')}", about, is_group=False
        )
        for name, about in _VERBS
    ),
    *(
        LazyCommand(verb, f"swarm.cli.image.group:{command}", about, is_group=False)
        for verb, command, about in _IMAGE_VERBS
    ),
    LazyCommand(
        "completion",
        "swarm.cli.framework.completion:completion",
        "Generate the autocompletion script for a shell",
        is_group=False,
    ),
    LazyCommand(
        "diagnose",
        "swarm.cli.cluster.diagnose:diagnose",
        "Collect information for a bug report, without secrets",
        is_group=False,
    ),
    LazyCommand(
        "build", "swarm.cli.image.build:build", "Build an image from a Dockerfile", is_group=False
    ),
    LazyCommand(
        "run",
        "swarm.cli.container.run:run",
        "Create and run a new container from an image",
        is_group=False,
    ),
    LazyCommand(
        "logs",
        "swarm.cli.container.logs:logs",
        "Fetch the logs of a container",
        is_group=False,
    ),
    LazyCommand(
        "attach",
        "swarm.cli.container.attach:attach",
        "Attach local standard input, output, and error streams to a running container",
        is_group=False,
    ),
    LazyCommand(
        "exec",
        "swarm.cli.container.exec:exec_",
        "Execute a command in a running container",
        is_group=False,
    ),
    *(
        LazyCommand(verb, f"swarm.cli.container.list:{verb}", about, is_group=False)
        for verb, about in _CONTAINER_VERBS
    ),
    *(
        LazyCommand(verb, f"swarm.cli.container.start:{verb}", about, is_group=False)
        for verb, about in _LIFE_VERBS
    ),
    *(
        LazyCommand(verb, f"swarm.cli.container.stop:{verb}", about, is_group=False)
        for verb, about in _STOP_VERBS
    ),
    LazyCommand(
        "inspect",
        "swarm.cli.framework.inspection:inspect",
        "Return low-level information on containers, services, tasks, nodes and more",
        is_group=False,
    ),
    LazyCommand(
        "stats",
        "swarm.cli.container.stats:stats",
        "Display a live stream of container(s) resource usage statistics",
        is_group=False,
    ),
    LazyCommand(
        "login", "swarm.cli.image.login:login", "Authenticate to a registry", is_group=False
    ),
    LazyCommand(
        "logout", "swarm.cli.image.login:logout", "Log out from a registry", is_group=False
    ),
    LazyCommand(
        "info", "swarm.cli.cluster.system:info", "Display system-wide information", is_group=False
    ),
    LazyCommand(
        "version",
        "swarm.cli.cluster.system:version",
        "Show the Swarm version information",
        is_group=False,
    ),
)
_DOCKER_VERBS = (
    "builder", "buildx", "checkpoint", "commit",
    "cp", "create", "diff", "export",
    "import",
    "manifest", "network", "pause", "plugin", "push", "rename", "search",
    "top", "trust", "unpause", "update",
)  # fmt: skip
_DOCKER_FLAGS = (
    "--config=value",
    "--debug",
    "-D",
    "--log-level=value",
    "-l=value",
)


@click.group(
    cls=DockerGroup,
    name="swarmctl",
    help="Run containers on a cluster of machines",
    lazy=_LAZY,
    unsupported=(*_DOCKER_VERBS, *_DOCKER_FLAGS),
    invoke_without_command=True,
)
@click.option(
    "--host",
    "-H",
    type=LIST,
    multiple=True,
    help="Connect to one of these managers, such as n1,n2 (overrides SWARM_HOST)",
)
@click.option(
    "--context",
    "-c",
    type=STRING,
    help="Name of the context to use to connect to the daemon (overrides SWARM_HOST env var "
    'and default context set with "swarmctl context use")',
)
@docker_bool_option("--tls", help="Use TLS (always on)", default=True)
@click.option("--tlscacert", type=STRING, help="Trust certs signed only by this CA")
@click.option("--tlscert", type=STRING, help="Path to TLS certificate file")
@click.option("--tlskey", type=STRING, help="Path to TLS key file")
@docker_bool_option("--tlsverify", help="Use TLS and verify the remote (always on)", default=True)
@docker_bool_option("--version", "-v", help="Print version information and quit")
@click.pass_context
def cli(
    ctx: click.Context,
    host: tuple[str, ...],
    context: str | None,
    tls: bool,
    tlscacert: str | None,
    tlscert: str | None,
    tlskey: str | None,
    tlsverify: bool,
    version: bool,
) -> None:
    if version:
        from swarm.cli.cluster.system import program_version

        click.echo(f"swarmctl version {program_version()}")
        return
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())
        return
    if not (tls and tlsverify):
        raise CliError("Connections to managers always use TLS. You can't switch it off.", 125)
    if host and context:
        raise CliError("conflicting options: cannot specify both --host and --context")
    files = {CA_FILE: tlscacert or "", CERT_FILE: tlscert or "", KEY_FILE: tlskey or ""}
    session = Session(host, files, context=context or "")
    ctx.obj = session
    ctx.call_on_close(session.close)


def translate_error(error: Exception) -> CliError | None:
    """Convert common OS and encoding errors to a CliError. Return None for other errors."""
    if isinstance(error, OSError) and error.filename is not None:
        return CliError(f"{error.filename}: {error.strerror}")
    if isinstance(error, OSError) and error.errno == errno.ENOSPC:
        return CliError("cannot write the output: the disk is full")
    if isinstance(error, UnicodeEncodeError) and error.encoding == "utf-8":
        # Don't echo the argument, because it may be a secret.
        return CliError("An argument is not valid UTF-8.")
    return None


def main(argv: Sequence[str] | None = None) -> int:
    return run(cli, argv, translate=translate_error)
