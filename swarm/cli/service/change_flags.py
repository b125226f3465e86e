"""The flags that preview a change (`--plan`) or wait for it (`--detach`, `--wait-timeout`)."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import wraps
from typing import Any

import click

from swarm.cli.framework import flags
from swarm.cli.framework.errors import EXIT_USAGE, CliError, print_warnings
from swarm.cli.service.values import parse_positive_duration
from swarm.model.time.durations import NS_PER_SECOND

_SCRIPT_TIMEOUT_S = 300.0


def _parse_timeout(text: str) -> int:
    """Parse a duration. As in Docker Compose, a number without a unit means seconds."""
    return parse_positive_duration(f"{text}s" if text.isascii() and text.isdigit() else text)


def _remember_show_values(ctx: click.Context, _: click.Parameter, value: bool) -> None:
    ctx.meta["shows_values"] = value


def shows_values() -> bool:
    """Return True if the running command was given --show-values."""
    return click.get_current_context().meta.get("shows_values", False)


detach_flag: flags.Decorator[Any] = flags.docker_bool_option(
    "--detach", "-d", help="Exit immediately instead of waiting for the service to converge"
)
wait_timeout_flag: flags.Decorator[Any] = click.option(
    "--wait-timeout",
    type=flags.Value("duration", _parse_timeout),
    help="Stop waiting after this time (default 5m in scripts, no limit in a terminal)",
)
waiting_flags = flags.option_group(
    detach_flag, flags.quiet_option("Suppress progress output"), wait_timeout_flag
)
show_values_flag: flags.Decorator[Any] = flags.docker_bool_option(
    "--show-values",
    help="Show the values of variables, commands and labels that differ",
    expose_value=False,
    callback=_remember_show_values,
)
plan_flag = flags.option_group(
    flags.docker_bool_option(
        "--plan", help="Show what would change, without changing it (exit code 2: changes)"
    ),
    show_values_flag,
)
_plan_options = flags.option_group(
    plan_flag,
    click.option(
        "--check-index",
        type=flags.UINT,
        help="Fail if anything changed since --plan printed this index",
    ),
    click.option("--format", type=flags.STRING, help='Set the format of --plan ("json")'),
)


def plan_flags(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add --plan, --check-index and --format, and reject a wrong use of --format."""

    @wraps(command)
    def check_format(*, plan: bool, format: str | None, **others: Any) -> Any:
        if format is not None and not plan:
            raise CliError("--format goes with --plan", EXIT_USAGE)
        if format not in (None, "json"):
            message = f'invalid argument "{format}" for "--format" flag: must be json'
            raise CliError(message, EXIT_USAGE)
        return command(plan=plan, format=format, **others)

    return _plan_options(check_format)


def wait_limit_s(wait_timeout_ns: int | None) -> float | None:
    """Return how long to wait. Without --wait-timeout, only a terminal waits without a limit."""
    if wait_timeout_ns is None:
        return None if sys.stdout.isatty() else _SCRIPT_TIMEOUT_S
    return wait_timeout_ns / NS_PER_SECOND


def warn_of_unused_timeout(wait_timeout_ns: int | None, *, detach: bool) -> None:
    if detach and wait_timeout_ns is not None:
        print_warnings(["--wait-timeout has no effect with --detach."])
