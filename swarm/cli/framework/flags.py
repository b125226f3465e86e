"""Value types for Docker-style flags, and the flags that many commands share.

An invalid value produces Docker's message, `invalid argument "x" for "--replicas" flag: REASON`.
The parsers in this module supply the reason.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import click

from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.model.quantities import parse_bytes, parse_cpus
from swarm.model.text import quote
from swarm.model.time.durations import parse_duration

F = TypeVar("F", bound=Callable[..., Any])
Decorator = Callable[[F], F]

_TRUE = ("1", "t", "T", "TRUE", "true", "True")
_FALSE = ("0", "f", "F", "FALSE", "false", "False")
_UINT64_MAX = 2**64 - 1
_INT64_MAX = 2**63 - 1


class Value(click.ParamType):  # pyright: ignore[reportMissingTypeArgument] - generic since 8.5
    """A click parameter type that wraps a parsing function."""

    def __init__(self, name: str, parse: Callable[[str], Any]) -> None:
        self.name = name
        self._parse = parse

    def convert(
        self,
        value: Any,
        param: click.Parameter | None,  # noqa: ARG002 - click's signature
        ctx: click.Context | None,  # noqa: ARG002
    ) -> Any:
        """Parse a string value. Non-strings are already parsed and are returned unchanged."""
        if not isinstance(value, str):
            return value
        try:
            return self._parse(value)
        except ValueError as error:
            raise BadFlagValue(value, str(error)) from error

    def __repr__(self) -> str:
        return self.name.upper()


class BadFlagValue(click.BadParameter):
    """Raised when a flag's value can't be parsed."""

    def __init__(self, text: str, reason: str) -> None:
        super().__init__(reason)
        self.text = text


class BoolFlag(click.Option):
    """A boolean flag that is true when given alone, and also accepts a value such as `=false`."""


def parse_bool(text: str) -> bool:
    """Parse a boolean like Go's strconv.ParseBool."""
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise ValueError(f"strconv.ParseBool: parsing {quote(text)}: invalid syntax")


def _parse_integer(text: str, low: int, high: int, function: str) -> int:
    digits = text[1:] if low < 0 and text[:1] in ("+", "-") else text
    if not (digits.isascii() and digits.isdigit()):
        raise ValueError(f"strconv.{function}: parsing {quote(text)}: invalid syntax")
    # A number longer than 21 characters can't fit in 64 bits, so skip parsing it.
    number = int(text) if len(text) <= 21 else high + 1
    if not low <= number <= high:
        raise ValueError(f"strconv.{function}: parsing {quote(text)}: value out of range")
    return number


def _parse_uint(text: str) -> int:
    return _parse_integer(text, 0, _UINT64_MAX, "ParseUint")


def _parse_int(text: str) -> int:
    return _parse_integer(text, -_INT64_MAX - 1, _INT64_MAX, "ParseInt")


def _parse_float(text: str) -> float:
    try:
        return float(text)
    except ValueError as error:
        reason = f"strconv.ParseFloat: parsing {quote(text)}: invalid syntax"
        raise ValueError(reason) from error


STRING = Value("string", str)
# The shell completes the values of these two types.
NODE = Value("node", str)
TARGET = Value("target", str)
LIST = Value("list", str)
BOOL = Value("", parse_bool)
UINT = Value("uint", _parse_uint)
INT = Value("int", _parse_int)
FLOAT = Value("float", _parse_float)
DURATION = Value("duration", parse_duration)
BYTES = Value("bytes", parse_bytes)
DECIMAL = Value("decimal", parse_cpus)


def metavar(name: str) -> Value:
    """Return a string parameter type that appears as `name` in the help text."""
    return Value(name, str)


def docker_bool_option(
    *names: str, help: str, default: bool | None = False, **settings: Any
) -> Decorator[F]:
    """Declare a boolean flag that accepts `--detach`, `--detach=false` and `-d=0`.

    Use `default=None` to detect that the flag was omitted.
    """
    return click.option(*names, cls=BoolFlag, type=BOOL, default=default, help=help, **settings)


def list_option(*names: str, help: str, type: Value = LIST) -> Decorator[F]:
    """Declare a repeatable flag. The command receives its values as a tuple."""
    return click.option(*names, type=type, multiple=True, help=help)


def ignored_option(*names: str, help: str, **settings: Any) -> Decorator[F]:
    """Declare a flag of Docker whose effect is always on. Turning it off gives a warning."""

    def warn_if_off(_ctx: click.Context, _option: click.Parameter, value: bool | None) -> None:
        if value is False:
            click.echo(f"warning: {names[0]}=false has no effect.", err=True)

    settings |= {"default": None, "expose_value": False, "callback": warn_if_off}
    return click.option(*names, cls=BoolFlag, type=BOOL, help=help, **settings)


_FORMAT_HELP = """Format output using a custom template:
'table':            Print output in table format with column headers (default)
'table TEMPLATE':   Print output in table format using the given Go template
'json':             Print in JSON format
'TEMPLATE':         Print output using the given Go template."""

_INSPECT_FORMAT_HELP = """Format output using a custom template:
'json':             Print in JSON format
'TEMPLATE':         Print output using the given Go template."""


def format_option() -> Decorator[F]:
    """Declare `--format` for a list command."""
    return click.option("--format", type=STRING, help=_FORMAT_HELP)


def inspect_format_option() -> Decorator[F]:
    """Declare `-f, --format` for an inspect command."""
    return click.option("--format", "-f", type=STRING, help=_INSPECT_FORMAT_HELP)


def filter_option() -> Decorator[F]:
    """Declare the repeatable flag `-f, --filter key=value`."""
    return list_option(
        "--filter", "-f", type=metavar("filter"), help="Filter output based on conditions provided"
    )


def quiet_option(help: str = "Only display IDs") -> Decorator[F]:
    return docker_bool_option("--quiet", "-q", help=help)


def no_trunc_option() -> Decorator[F]:
    return docker_bool_option("--no-trunc", help="Don't truncate output")


_PREFIX_FILTERS = ("container", "id", "name", "network")


def parse_filters(values: Sequence[str]) -> dict[str, list[str]]:
    """Group the values of `--filter key=value` flags by key. Raise CliError if one is invalid."""
    filters: dict[str, list[str]] = {}
    for text in values:
        key, equals, value = text.partition("=")
        key = key.strip().lower()
        # An empty value, as from an unset variable, would be a prefix of every name and id.
        if not equals or (key in _PREFIX_FILTERS and not value.strip()):
            reason = (
                "the value is empty" if equals else "bad format of filter (expected name=value)"
            )
            raise CliError(
                f'invalid argument {quote(text)} for "-f, --filter" flag: {reason}',
                EXIT_USAGE,
            )
        filters.setdefault(key, []).append(value.strip())
    return filters


def option_group(*options: Decorator[Any]) -> Decorator[Any]:
    """Combine several option decorators into one."""

    def decorate(command: F) -> F:
        for option in reversed(options):
            command = option(command)
        return command

    return decorate
