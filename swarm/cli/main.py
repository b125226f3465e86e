"""swarmctl's root command. Subcommands are imported on first use."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Sequence
from contextlib import suppress

import click

from swarm.cli.container.group import VERBS as CONTAINER_VERBS
from swarm.cli.framework.command import DockerGroup, LazyCommand, lazy_group
from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.framework.flags import STRING, docker_bool_option, list_option
from swarm.cli.framework.run import run
from swarm.cli.framework.session import Session

# A newcomer reads this from top to bottom, so a test keeps it short. The sections match the guides.
_FIRST_PAGE = """\
Usage:  swarmctl [OPTIONS] COMMAND

Run containers on a cluster of machines

Start:
  init                Create a cluster here, or on other machines through SSH
  local               Try a cluster of several nodes on this machine

Deploy:
  stack deploy        Build and run a Compose project
  stack rollback      Undo a bad release
  service             Run, scale and update the replicas of one image
  compose run         Run a one-off command, such as a migration
  secret              Give passwords and keys to services

Reach:
  addon enable https  Serve your domains with certificates
  port-forward        Reach a private service from this machine

Data:
  backup target add   Back up all data every night
  backup restore      Get a stack's data back from a backup
  volume              List, copy and move volumes

Machines:
  node                Add, list, drain and remove machines
  join-token          Print the command that lets another machine join
  drill               Show what the loss of a machine would break
  cluster upgrade     Give all machines this version

Access:
  user                Give a person or a CI job a token
  context             Choose the cluster that you talk to

Look:
  ui                  Watch and change the cluster in your browser
  stack logs          Read what an application prints
  exec                Run a command or a shell in a container
  explain             Find out why something doesn't run
  notify              Get a message when something needs you

Global Options:
  -c, --context string   Use this context instead of the current one
  -H, --host list        Connect to one of these managers, such as n1,n2
  -v, --version          Print version information and quit

Run 'swarmctl COMMAND --help' for a command's options and an example.
Run 'swarmctl help --all' to list all commands, such as Docker's run and ps."""
_GROUPS = (
    lazy_group("addon", "addon"),
    lazy_group("backup", "backup.group"),
    lazy_group("cluster", "cluster.backup"),
    lazy_group("compose", "compose.group"),
    lazy_group("config", "secrets_configs"),
    lazy_group("container", "container.group"),
    lazy_group("context", "cluster.context"),
    lazy_group("explain", "explain"),
    lazy_group("history", "history"),
    lazy_group("image", "image.group"),
    lazy_group("local", "local"),
    lazy_group("network", "network.group"),
    lazy_group("node", "node.group"),
    lazy_group("notify", "notify"),
    lazy_group("registry", "image.registry"),
    lazy_group("secret", "secrets_configs"),
    lazy_group("service", "service.group"),
    lazy_group("stack", "compose.stack"),
    lazy_group("swarm", "cluster.group"),
    lazy_group("system", "cluster.system"),
    lazy_group("task", "service.task"),
    lazy_group("user", "user"),
    lazy_group("volume", "volume.group"),
)
_VERBS = (
    LazyCommand("audit", "audit:audit"),
    LazyCommand("build", "image.build:build"),
    LazyCommand("diagnose", "cluster.diagnose:diagnose"),
    LazyCommand("drill", "drill:drill"),
    LazyCommand("events", "events:events"),
    LazyCommand("images", "image.group:ls"),
    LazyCommand("info", "cluster.system:info"),
    LazyCommand("init", "cluster.group:init"),
    LazyCommand("inspect", "inspection:inspect"),
    LazyCommand("join", "cluster.group:join"),
    LazyCommand("join-token", "cluster.group:join_token"),
    LazyCommand("leave", "cluster.group:leave"),
    LazyCommand("load", "image.group:load"),
    LazyCommand("login", "image.login:login"),
    LazyCommand("logout", "image.login:logout"),
    LazyCommand("port-forward", "container.port_forward:port_forward"),
    LazyCommand("ps", "container.list:ps"),
    LazyCommand("pull", "image.group:pull"),
    LazyCommand("push", "image.group:push"),
    LazyCommand("rm", "container.list:rm"),
    LazyCommand("rmi", "image.group:rm"),
    LazyCommand("save", "image.group:save"),
    LazyCommand("tag", "image.group:tag"),
    LazyCommand("ui", "cluster.ui:ui"),
    LazyCommand("version", "cluster.system:version"),
    LazyCommand("whoami", "user:whoami"),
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
    first_page=_FIRST_PAGE,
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
    session = Session(host, context=context or "", words=ctx.obj or ())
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
        return CliError(_describe_invalid_text(error.object))
    return None


def _describe_invalid_text(text: str) -> str:
    """Say where a text that isn't UTF-8 comes from. Show no value, because it may be a secret."""

    def is_source(part: str) -> bool:
        return part in text and os.fsencode(part).decode(errors="replace") != part

    with suppress(OSError):
        if folder := next(filter(is_source, os.getcwd().split("/")), ""):  # noqa: PTH109
            shown = os.fsencode(folder).decode(errors="backslashreplace")
            return f"The name of the folder {shown} isn't valid UTF-8. Rename it."
    if name := next((name for name, value in os.environ.items() if is_source(value)), ""):
        return f"The variable {name} isn't valid UTF-8. Set it to UTF-8 text."
    return "An argument is not valid UTF-8."


def main(argv: Sequence[str] | None = None) -> int:
    # Errors quote arguments, and would copy the token into a CI job's log.
    words = tuple(sys.argv[1:] if argv is None else argv)
    if any(word.startswith("SWMUSR-") for word in words):
        click.echo(_TOKEN_AS_ARGUMENT, err=True)
        return EXIT_USAGE
    return run(cli, argv, translate=translate_error, obj=words)
