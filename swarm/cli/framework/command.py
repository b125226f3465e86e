"""click commands and groups with the syntax, error messages and help of Docker's CLI.

click handles parameter declarations, contexts and completion. `flag_parser` splits the command line
by pflag's rules and passes it to click in an unambiguous form.
"""

from __future__ import annotations

import difflib
import importlib
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple, cast

import click
from click.core import ParameterSource

from swarm.cli.framework import help as help_text
from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.framework.flag_parser import (
    FlagError,
    FlagSpec,
    UnknownFlagError,
    UnsupportedFlagError,
    parse_line,
)
from swarm.cli.framework.flags import BadFlagValue, BoolFlag, parse_bool
from swarm.model.text import format_count

CONTEXT_SETTINGS = {"help_option_names": ["--help", "-h"]}


class LazyCommand(NamedTuple):
    """A subcommand whose module is imported on first use, to keep startup fast.

    `target` is "module:attribute", relative to `swarm.cli`.
    """

    name: str
    target: str
    aliases: tuple[str, ...] = ()

    def load(self) -> click.Command:
        module, _, attribute = self.target.partition(":")
        return cast(
            "click.Command", getattr(importlib.import_module(f"swarm.cli.{module}"), attribute)
        )


def lazy_group(name: str, module: str) -> LazyCommand:
    """Declare a lazily imported command group. `module` is relative to `swarm.cli`."""
    return LazyCommand(name, f"{module}:{name}")


def was_given(ctx: click.Context, name: str) -> bool:
    """Return True if the parameter `name` was set on the command line (pflag's `Changed`)."""
    return ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE


class _DockerSyntax(click.Command):
    """Base class that gives commands Docker's flag syntax and usage errors."""

    def __init__(
        self,
        *args: Any,
        usage: str | None = None,
        aliases: Sequence[str] = (),
        unsupported: Sequence[str] = (),
        **kwargs: Any,
    ) -> None:
        kwargs["context_settings"] = CONTEXT_SETTINGS | kwargs.get("context_settings", {})
        super().__init__(*args, **kwargs)
        self.usage = usage
        self.aliases = tuple(aliases)
        self.unsupported = tuple(unsupported)

    def get_usage(self, ctx: click.Context) -> str:
        usage = help_text.default_usage(self) if self.usage is None else self.usage
        return help_text.usage_line(ctx, usage)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if ctx.resilient_parsing:
            from swarm.cli.framework.completion import offer_names

            offer_names(self)
            return super().parse_args(ctx, args)
        options = {_long_name(p): p for p in self.get_params(ctx) if isinstance(p, click.Option)}
        specs = self._flag_specs(options)
        try:
            parsed = parse_line(args, specs, interspersed=ctx.allow_interspersed_args)
            words = [w for spec, value in parsed.flags for w in _click_words(options, spec, value)]
        except UnknownFlagError as error:
            near = did_you_mean(error.name, [name for name in specs if specs[name].supported])
            raise self._flag_error(ctx, f"{error}{near}") from error
        except UnsupportedFlagError as error:
            raise CliError(str(error), EXIT_USAGE) from error
        except FlagError as error:
            raise self._flag_error(ctx, str(error)) from error
        try:
            rest = super().parse_args(ctx, [*words, "--", *parsed.arguments])
        except click.UsageError as error:
            raise self._docker_error(ctx, error, len(parsed.arguments)) from error
        self._arguments_parsed(ctx, parsed.arguments)
        return rest

    def _arguments_parsed(self, ctx: click.Context, arguments: Sequence[str]) -> None:
        """Let subclasses act on the parsed arguments. This is skipped for `--help`."""

    def _flag_specs(self, options: dict[str, click.Option]) -> dict[str, FlagSpec]:
        specs = {name: FlagSpec(name, supported=False) for name in self.unsupported}
        for key, option in options.items():
            spec = FlagSpec(key, is_bool=isinstance(option, BoolFlag) or option.is_flag)
            specs.update(dict.fromkeys(option.opts, spec))
        return specs

    def _flag_error(self, ctx: click.Context, reason: str) -> CliError:
        return CliError(f"{reason}\n\n{self._usage_hint(ctx)}", EXIT_USAGE)

    def _usage_hint(self, ctx: click.Context) -> str:
        usage = self.get_usage(ctx)
        return f"{usage}\n\nRun '{ctx.command_path} --help' for more information"

    def _docker_error(self, ctx: click.Context, error: click.UsageError, count: int) -> CliError:
        """Reword a click usage error to match Docker's message."""
        if isinstance(error, click.MissingParameter) and isinstance(error.param, click.Option):
            name = _long_name(error.param).lstrip("-")
            return self._flag_error(ctx, f'required flag(s) "{name}" not set')
        if isinstance(error, click.BadParameter) and isinstance(error.param, click.Option):
            return self._flag_error(ctx, _bad_value(error, error.param))
        expected = _expected_arguments(self, count)
        reason = f"'{ctx.command_path}' {expected}" if expected else error.format_message()
        return CliError(f"{ctx.find_root().info_name}: {reason}\n\n{self._usage_hint(ctx)}")

    def _aliases_section(self, ctx: click.Context) -> str:
        if not self.aliases or ctx.info_name != self.name:
            # Aliases don't apply when the command is invoked through a shortcut such as `rmi`.
            return ""
        parent = f"{ctx.parent.command_path} " if ctx.parent else ""
        names = [ctx.command_path, *(parent + alias for alias in self.aliases)]
        return f"Aliases:\n  {', '.join(names)}"

    def _help_sections(self, ctx: click.Context) -> list[str]:
        title = "Options" if ctx.parent else "Global Options"
        options = help_text.describe_options(title, help_text.visible_options(self))
        return [self._aliases_section(ctx), options]

    def get_help(self, ctx: click.Context) -> str:
        about = (self.help or "").strip()
        example = help_text.describe_example(help_text.example_of(ctx.command_path))
        sections = [
            self.get_usage(ctx),
            about,
            *self._help_sections(ctx),
            self.epilog or "",
            example,
        ]
        return "\n\n".join(section for section in sections if section)


class DockerCommand(_DockerSyntax):
    """A command such as `service ls`.

    With `trailing_command`, flag parsing stops at the first argument, so that later flags go to the
    container's command.
    """

    def __init__(self, *args: Any, trailing_command: bool = False, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.allow_interspersed_args = not trailing_command


def docker_command(name: str, **settings: Any) -> Callable[[Callable[..., Any]], DockerCommand]:
    """Declare a command outside of its group's module. Otherwise use `@group.command`."""
    return click.command(name, cls=DockerCommand, **settings)


class DockerGroup(_DockerSyntax, click.Group):
    """A group of commands, such as `service` or swarmctl itself.

    `lazy` subcommands are imported on first use. `unsupported` lists Docker's flags and subcommands
    that aren't implemented. `first_page` replaces the help, which `help --all` then shows.
    """

    command_class = DockerCommand
    group_class = type

    def __init__(
        self,
        *args: Any,
        lazy: Sequence[LazyCommand] = (),
        first_page: str = "",
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self._lazy = {command.name: command for command in lazy}
        self._first_page = first_page

    def get_help(self, ctx: click.Context) -> str:
        return self._first_page or super().get_help(ctx)

    def get_usage(self, ctx: click.Context) -> str:
        options = "[OPTIONS] " if help_text.visible_options(self) else ""
        return help_text.usage_line(ctx, self.usage or f"{options}COMMAND")

    def _arguments_parsed(self, ctx: click.Context, arguments: Sequence[str]) -> None:
        if not arguments and not self.invoke_without_command:
            click.echo(self.get_help(ctx), err=True)
            ctx.exit(0)

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted({*super().list_commands(ctx), *self._lazy})

    def get_command(
        self,
        ctx: click.Context,  # noqa: ARG002 - click's signature
        cmd_name: str,
    ) -> click.Command | None:
        name = self._resolve_alias(cmd_name)
        if name not in self.commands and name in self._lazy:
            self.commands[name] = self._lazy[name].load()
        return self.commands.get(name)

    def _resolve_alias(self, name: str) -> str:
        """Return the command name for an alias, or `name` unchanged if it isn't an alias."""
        for command in (*self._lazy.values(), *self.commands.values()):
            if name in getattr(command, "aliases", ()) and command.name:
                return command.name
        return name

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if ctx.resilient_parsing:  # don't report errors during tab completion
            return args[0], self.get_command(ctx, args[0]), args[1:]
        if args[0] == "help" and ctx.parent is None:
            if args[1:] in ([], ["--all"], ["-a"]):
                click.echo(super().get_help(ctx) if args[1:] else self.get_help(ctx))
                ctx.exit(0)
            # As in Docker, `help service create` means `service create --help`.
            args = [*args[1:], "--help"]
        command = self.get_command(ctx, args[0])
        if command is not None:
            # Don't return `command.name`. The shortcut `rmi` points to `image rm`, whose name would
            # be confused with the top-level `rm` command.
            return self._resolve_alias(args[0]), command, args[1:]
        if args[0] in self.unsupported:
            message = f"'{ctx.command_path} {args[0]}' is not supported yet"
            raise CliError(message, EXIT_USAGE)
        program = ctx.find_root().info_name
        near = did_you_mean(args[0], self.list_commands(ctx), f"{ctx.command_path} ")
        reason = f"unknown command: {ctx.command_path} {args[0]}{near}"
        raise CliError(f"{program}: {reason}\n\n{self._usage_hint(ctx)}")

    def _help_sections(self, ctx: click.Context) -> list[str]:
        groups: list[tuple[str, str]] = []
        verbs: list[tuple[str, str]] = []
        for name in self.list_commands(ctx):
            if (command := self.get_command(ctx, name)) and not command.hidden:
                about = (command.help or "").strip().partition("\n")[0]
                (groups if isinstance(command, click.Group) else verbs).append((name, about))
        aliases, options = super()._help_sections(ctx)
        return [
            aliases,
            *([options] if ctx.parent else []),
            help_text.describe_commands("Management Commands", groups),
            help_text.describe_commands("Commands", verbs),
            *([] if ctx.parent else [options]),
            f"Run '{ctx.command_path} COMMAND --help' for more information on a command.",
        ]


def did_you_mean(typed: str, known: Iterable[str], before: str = "") -> str:
    """Return a "Did you mean" suggestion for a typo, or "" if there is no close match."""
    # The closest match for --env would be --env-rm, which does the opposite.
    known = list(known)
    near = [one for one in known if one == f"{typed}-add"]
    near = near or difflib.get_close_matches(typed, known, n=1)
    return f"\nDid you mean `{before}{near[0]}`?" if near else ""


def _long_name(option: click.Option) -> str:
    """Return the option's first long name, or its short name if it has no long one."""
    return next((name for name in option.opts if name.startswith("--")), option.opts[0])


def _click_words(options: dict[str, click.Option], spec: FlagSpec, value: str) -> list[str]:
    """Convert a parsed flag back to unambiguous command-line arguments for click."""
    option = options[spec.key]
    if option.is_flag:
        try:
            return [spec.key] if parse_bool(value) else []
        except ValueError as error:
            raise FlagError(_invalid_argument(value, option, str(error))) from error
    return [f"{spec.key}={value}"] if spec.key.startswith("--") else [spec.key, value]


def _bad_value(error: click.BadParameter, option: click.Option) -> str:
    text = error.text if isinstance(error, BadFlagValue) else None
    if text is None:
        return f"invalid argument for {_flag_names(option)} flag: {error.message}"
    return _invalid_argument(text, option, error.message)


def _invalid_argument(text: str, option: click.Option, reason: str) -> str:
    return f'invalid argument "{text}" for {_flag_names(option)} flag: {reason}'


def _flag_names(option: click.Option) -> str:
    return '"' + ", ".join(sorted(option.opts, key=len)) + '"'


def _expected_arguments(command: click.Command, count: int) -> str:
    """Describe how many arguments the command expects, or return "" if `count` is valid."""
    arguments = [p for p in command.params if isinstance(p, click.Argument)]
    low = sum(abs(p.nargs) for p in arguments if p.required)
    unlimited = any(p.nargs == -1 for p in arguments)
    high = None if unlimited else sum(p.nargs for p in arguments)
    if count >= low and (high is None or count <= high):
        return ""
    if high is None:
        return f"requires at least {format_count(low, 'argument')}"
    if high == 0:
        return "accepts no arguments"
    if low == high:
        return f"requires {format_count(low, 'argument')}"
    if low == 0:
        return f"requires at most {format_count(high, 'argument')}"
    return f"requires at least {low} and at most {format_count(high, 'argument')}"
