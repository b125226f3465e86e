"""`swarmctl notify`: manages the channels to which the cluster reports its problems."""

from __future__ import annotations

import sys

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.input_files import read_stdin
from swarm.cli.framework.session import Session
from swarm.cli.framework.verbs import remove_command
from swarm.cli.output.tables import Column, Columns, print_list, time_ago
from swarm.model.quoting import quote_operand
from swarm.model.stacks.stacks import stack_of

_COLUMNS: Columns[api.Channel] = (
    Column("ID", "ID", lambda c: c.id, default=False),
    Column("Name", "NAME", lambda c: c.name),
    Column("Type", "TYPE", lambda c: c.scheme),
    Column("Stack", "STACK", lambda c: c.stack),
    Column("Problems", "OPEN PROBLEMS", lambda c: sum(not one.is_over for one in c.notices)),
    Column(
        "LastSent", "LAST SENT", lambda c: time_ago(c.sent_at_ns[-1]) if c.sent_at_ns else "never"
    ),
    Column("Error", "ERROR", lambda c: c.error),
)

notify = DockerGroup("notify", help="Manage where the cluster reports its problems")


@notify.command(
    "add",
    usage="NAME < FILE",
    help="Add a channel, such as Slack, mail or a webhook",
    epilog="The channel's URL is read from STDIN, because it holds a password. It is a URL of the "
    "library apprise, such as ntfys://ntfy.example.com/alerts.",
)
@click.argument("name")
@click.option("--stack", type=flags.STRING, help="Report only the problems of this stack")
@click.pass_obj
def add(session: Session, name: str, stack: str | None) -> None:
    client = session.client
    url = click.prompt("URL", hide_input=True, err=True) if sys.stdin.isatty() else read_stdin()
    if not url.strip():
        raise CliError(f"No URL was given. Run `swarmctl notify add {quote_operand(name)} < FILE`.")
    click.echo(client.channels.create(name, url.strip(), stack=stack or "").name)
    stacks = (stack_of(view.spec.annotations.labels) for view in client.services.list())
    if stack and stack not in stacks:
        print_warnings([f"There is no stack {stack} yet. The channel gets nothing until then."])
    click.echo(f"Send a first message with `swarmctl notify test {name}`.", err=True)


@notify.command("ls", aliases=("list",), help="List channels")
@flags.format_option()
@flags.quiet_option()
@click.pass_obj
def ls(session: Session, format: str | None, quiet: bool) -> None:
    channels = sorted(session.client.channels.list(), key=lambda channel: channel.name)
    print_list(channels, _COLUMNS, format=format, quiet=quiet)


notify.add_command(remove_command("channel", lambda client, name: client.channels.remove(name)))


@notify.command("test", help="Send a test message to a channel")
@click.argument("reference", metavar="CHANNEL")
@click.pass_obj
def test(session: Session, reference: str) -> None:
    click.echo(f"Manager {session.client.channels.test(reference)} has sent a message.")
