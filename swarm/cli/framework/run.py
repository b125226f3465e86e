"""Runs a command line and turns exceptions into error messages and exit codes."""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Callable, Sequence

import click

from swarm.cli.framework.errors import EXIT_ERROR, EXIT_INTERRUPTED, CliError
from swarm.client import SwarmError

Translate = Callable[[Exception], CliError | None]


def run(
    root: click.Command,
    argv: Sequence[str] | None = None,
    *,
    translate: Translate | None = None,
    obj: object = None,
) -> int:
    """Run `root` with `argv` (default `sys.argv`) and return the exit code.

    `translate` can convert a library's exception to a CliError. Any other exception is printed as
    one line, without a traceback. Ctrl-C returns 130. `obj` is the first value of `Context.obj`.
    """
    _prepare_streams()
    try:
        result = root.main(argv, prog_name="swarmctl", standalone_mode=False, obj=obj)
        sys.stdout.flush()
    except (click.Abort, KeyboardInterrupt):
        return EXIT_INTERRUPTED
    except (SwarmError, click.ClickException) as error:
        return _report_error(error)
    except BrokenPipeError:
        _flush_streams()
        return EXIT_ERROR
    except Exception as error:
        known = translate(error) if translate else None
        return _report_error(known or CliError(f"swarmctl: {_one_line(error)}"))
    return result if isinstance(result, int) else 0


def _prepare_streams() -> None:
    """Replace closed standard streams with /dev/null, and tolerate encoding errors."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode))  # noqa: PTH123, SIM115
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and stream.errors == "strict":
            stream.reconfigure(errors="replace")  # not every encoding can represent "…"


def _one_line(error: Exception) -> str:
    text = " ".join(str(error).split())
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def _report_error(error: SwarmError | click.ClickException) -> int:
    """Print the error after any buffered output, and return its exit code."""
    _flush_streams()
    try:
        if isinstance(error, click.ClickException):
            error.show()
        elif error.message:
            click.echo(error.message, err=True)
    except BrokenPipeError:
        _flush_streams()
    return error.exit_code


def _flush_streams() -> None:
    """Flush stdout and stderr.

    A broken pipe is redirected to /dev/null, so that Python doesn't report it again at exit.
    """
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError:
            devnull = os.open(os.devnull, os.O_WRONLY)
            os.dup2(devnull, stream.fileno())
            os.close(devnull)
