"""swarmctl's root command. Subcommands are imported on first use."""

from __future__ import annotations

import errno
import sys
from collections.abc import Sequence

import click

from swarm.cli.container.group import VERBS as CONTAINER_VERBS
from swarm.cli.framework.command import DockerGroup, lazy_group, lazy_verb
from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.framework.flags import STRING, docker_bool_option, list_option
from swarm.cli.framework.run import run
from swarm.cli.framework.session import Session

# A newcomer needs these commands, in this order.
_COMMON = {
    "init": "Create a cluster, here or on machines such as ssh://root@n1",
    "service create": "Run replicas of an image",
    "addon enable https": "Serve your domains with certificates",
    "stack deploy": "Build and run a Compose project",
    "backup target add": "Back up all data every night",
    "ui": "Watch and change the cluster in your browser",
    "explain": "Find out why something doesn't run",
    "stack rollback": "Undo a bad release",
    "drill": "Show what the loss of a machine would break",
    "backup restore": "Get a stack's data back from a backup",
    "cluster upgrade": "Give all nodes this version",
}
_GROUPS = (
    lazy_group("addon", "addon", "Deploy built-in stacks, such as HTTPS and monitoring"),
    lazy_group("backup", "backup.group", "Back up and restore your data"),
    lazy_group("cluster", "cluster.backup", "Back up, restore and upgrade the cluster"),
    lazy_group("compose", "compose.group", "Define and run multi-container applications"),
    lazy_group("config", "secrets_configs", "Manage Swarm configs"),
    lazy_group("container", "container.group", "Manage containers"),
    lazy_group("context", "cluster.context", "Manage contexts"),
    lazy_group("explain", "explain", "Find out why something doesn't run"),
    lazy_group("history", "history", "Show who changed what, and when"),
    lazy_group("image", "image.group", "Manage images"),
    lazy_group("local", "local", "Manage a test cluster on this machine"),
    lazy_group("network", "network.group", "Manage networks"),
    lazy_group("node", "node.group", "Manage Swarm nodes"),
    lazy_group("notify", "notify", "Manage where the cluster reports its problems"),
    lazy_group("registry", "image.registry", "Manage the registry that CI pushes images to"),
    lazy_group("secret", "secrets_configs", "Manage Swarm secrets"),
    lazy_group("service", "service.group", "Manage Swarm services"),
    lazy_group("stack", "compose.stack", "Manage Swarm stacks"),
    lazy_group("swarm", "cluster.group", "Manage Swarm"),
    lazy_group("system", "cluster.system", "Manage the cluster"),
    lazy_group("task", "service.task", "Manage Swarm tasks"),
    lazy_group("user", "user", "Manage users and their tokens"),
    lazy_group("volume", "volume.group", "Manage volumes"),
)
_VERBS = (
    lazy_verb("audit", "audit:audit", "Show who did what, and what was refused"),
    lazy_verb("build", "image.build:build", "Build an image from a Dockerfile"),
    lazy_verb(
        "diagnose",
        "cluster.diagnose:diagnose",
        "Collect information for a bug report, without secrets",
    ),
    lazy_verb("drill", "drill:drill", "Show what the loss of a node or a zone would break"),
    lazy_verb("events", "events:events", "Get real time events from the server"),
    lazy_verb("images", "image.group:ls", "List images"),
    lazy_verb("info", "cluster.system:info", "Display system-wide information"),
    lazy_verb("init", "cluster.group:init", "Initialize a swarm"),
    lazy_verb(
        "inspect",
        "inspection:inspect",
        "Return low-level information on containers, services, tasks, nodes and more",
    ),
    lazy_verb("join", "cluster.group:join", "Join a swarm as a node and/or manager"),
    lazy_verb("join-token", "cluster.group:join_token", "Manage join tokens"),
    lazy_verb("leave", "cluster.group:leave", "Leave the swarm"),
    lazy_verb("load", "image.group:load", "Load an image from a tar archive or STDIN"),
    lazy_verb("login", "image.login:login", "Authenticate to a registry"),
    lazy_verb("logout", "image.login:logout", "Log out from a registry"),
    lazy_verb(
        "port-forward",
        "container.port_forward:port_forward",
        "Forward local ports to a service or a task",
    ),
    lazy_verb("ps", "container.list:ps", "List containers started with `swarmctl run`"),
    lazy_verb("pull", "image.group:pull", "Download an image from a registry"),
    lazy_verb("push", "image.group:push", "Upload an image to a registry"),
    lazy_verb("rm", "container.list:rm", "Remove one or more containers"),
    lazy_verb("rmi", "image.group:rm", "Remove one or more images"),
    lazy_verb(
        "save",
        "image.group:save",
        "Save one or more images to a tar archive (streamed to STDOUT by default)",
    ),
    lazy_verb("tag", "image.group:tag", "Create a tag TARGET_IMAGE that refers to SOURCE_IMAGE"),
    lazy_verb("ui", "cluster.ui:ui", "Watch and change the cluster in your browser"),
    lazy_verb("version", "cluster.system:version", "Show the Swarm version information"),
    lazy_verb("whoami", "user:whoami", "Show your user, its rights and its token"),
    *(verb for verb in CONTAINER_VERBS if verb.name not in ("inspect", "ls", "prune", "rm")),
)
_DOCKER_VERBS = (
    "builder", "buildx", "checkpoint", "commit", "create", "diff", "export", "import",
    "manifest", "pause", "plugin", "rename", "search",
    "trust", "unpause", "update",
)  # fmt: skip
_DOCKER_FLAGS = (
    "--config", "--debug", "-D", "--log-level", "-l", "--tlscacert", "--tlscert", "--tlskey",
)  # fmt: skip
_TOKEN_AS_ARGUMENT = (
    "A user's token is never an argument, because other users could see it. Set SWARM_TOKEN to it. "  # noqa: S105
    "To revoke a token, use its ID from `swarmctl user token ls`."
)


@click.group(
    cls=DockerGroup,
    name="swarmctl",
    help="Run containers on a cluster of machines",
    common=_COMMON,
    lazy=(*_GROUPS, *_VERBS),
    unsupported=(*_DOCKER_VERBS, *_DOCKER_FLAGS),
    invoke_without_command=True,
)
@list_option(
    "--host", "-H", help="Connect to one of these managers, such as n1,n2 (overrides SWARM_HOST)"
)
@click.option(
    "--context",
    "-c",
    type=STRING,
    help="Name of the context to use to connect to the daemon (overrides SWARM_HOST env var "
    'and default context set with "swarmctl context use")',
)
@docker_bool_option("--tls", help="Use TLS (always on)", default=True)
@docker_bool_option("--tlsverify", help="Use TLS and verify the remote (always on)", default=True)
@docker_bool_option("--version", "-v", help="Print version information and quit")
@click.pass_context
def cli(
    ctx: click.Context,
    host: tuple[str, ...],
    context: str | None,
    tls: bool,
    tlsverify: bool,
    version: bool,
) -> None:
    if version:
        from swarm.version import VERSION

        click.echo(f"swarmctl version {VERSION}")
        return
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())
        return
    if not (tls and tlsverify):
        raise CliError("Connections to managers always use TLS. You can't switch it off.", 125)
    if host and context:
        raise CliError("conflicting options: cannot specify both --host and --context")
    session = Session(host, context=context or "")
    ctx.obj = session
    ctx.call_on_close(session.close)


@cli.command(
    "completion", usage="(bash|fish|zsh)", help="Generate the autocompletion script for a shell"
)
@click.argument("shell")
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    from click.shell_completion import get_completion_class

    from swarm.cli.framework.completion import SHELLS

    if shell not in SHELLS:
        raise CliError(f'unknown shell "{shell}": takes {", ".join(SHELLS)}', EXIT_USAGE)
    found = get_completion_class(shell)
    assert found is not None
    program = ctx.find_root().info_name or "swarmctl"
    script = found(ctx.find_root().command, {}, program, "_SWARMCTL_COMPLETE")
    # Avoid click's `script.source()`, which starts bash just to check its version.
    click.echo(script.source_template % script.source_vars())


def translate_error(error: Exception) -> CliError | None:
    """Convert common OS and encoding errors to a CliError. Return None for other errors."""
    if isinstance(error, OSError) and error.filename is not None:
        return CliError(f"{error.filename}: {error.strerror}")
    if isinstance(error, OSError) and error.errno == errno.ENOSPC:
        return CliError("cannot write the output: the disk is full")
    if isinstance(error, UnicodeEncodeError) and error.encoding == "utf-8":
        # Keep the invalid argument out of the error message, because it may be a secret.
        return CliError("An argument is not valid UTF-8.")
    return None


def main(argv: Sequence[str] | None = None) -> int:
    # Errors quote arguments, and would copy the token into a CI job's log.
    if any(word.startswith("SWMUSR-") for word in (sys.argv if argv is None else argv)):
        click.echo(_TOKEN_AS_ARGUMENT, err=True)
        return EXIT_USAGE
    return run(cli, argv, translate=translate_error)
