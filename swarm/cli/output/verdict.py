"""End a command that has deployed or restarted a stack with the stack's verdict."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import click

from swarm import api
from swarm.cli.framework.errors import CliError, print_warnings, try_each
from swarm.cli.output.long_waits import WaitLog
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.errors import UnavailableError
from swarm.client.operations.waiting.health import (
    describe_verdict,
    format_verdict,
    read_verdict,
    wait_for_stack,
)


def try_read_verdict(client: Client, stack: str) -> api.CheckHealthResponse:
    """Return an answer without lines if the stack has no services. Raise no error."""
    try:
        return read_verdict(client, stack)
    except NotFoundError:
        return api.CheckHealthResponse()
    except SwarmError:
        text = f"has no verdict now. Run `swarmctl explain stack {stack}`."
        return api.CheckHealthResponse(verdict=[api.VerdictLine(topic=stack, text=text)])


def print_verdict(lines: Sequence[api.VerdictLine], *, quiet: bool) -> None:
    """Print the lines. With `quiet`, print only the bad ones, as warnings."""
    if quiet:
        bad = [line for line in lines if line.level == api.VERDICT_LEVEL_BAD]
        print_warnings(describe_verdict(bad))
    elif lines:
        click.echo("\n".join(format_verdict(lines)))


def add_verdicts(client: Client, error: SwarmError, done_by_stack: Mapping[str, str]) -> CliError:
    """Return an error that says what was done, what has failed, and how the stacks are now."""
    lines = [*filter(None, done_by_stack.values()), error.message]
    for stack in () if isinstance(error, UnavailableError) else done_by_stack:
        lines += format_verdict(try_read_verdict(client, stack).verdict)
    return CliError("\n".join(lines), error.exit_code)


def finish_stacks(
    client: Client, done_by_stack: Mapping[str, str], timeout_s: float | None, *, quiet: bool
) -> None:
    """Wait until the stacks work after a restart of their services, and print their verdicts.

    Raise CliError if one doesn't. The error begins with the stack's text in `done_by_stack`, which
    says what the command has changed.
    """

    def finish(stack: str) -> None:
        log = WaitLog(quiet=quiet)

        def show_reason(reason: str) -> None:
            log.continue_wait(lambda: f"{stack}: waiting, because {reason}")

        try:
            wait_for_stack(client, stack, timeout_s=timeout_s, on_waiting=show_reason)
        except SwarmError as error:
            raise add_verdicts(client, error, {stack: done_by_stack[stack]}) from None
        print_verdict(try_read_verdict(client, stack).verdict, quiet=quiet)

    try_each(done_by_stack, finish)
