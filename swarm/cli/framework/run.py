"""From a command line to an exit code: the one place where exceptions become messages."""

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
    prog_name: str = "swarmctl",
    translate: Translate | None = None,
) -> int:
    """Run `root` with `argv` (the process's own by default) and return the exit code.

    `translate` turns what a library raises, such as an RPC's error, into a `CliError`, or returns
    None; what nobody knows becomes one line, never a traceback. Ctrl-C gives 130.
    """
    _prepare_streams()
    try:
        result = root.main(argv, prog_name=prog_name, standalone_mode=False)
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
        return _report_error(known or CliError(f"{prog_name}: {_one_line(error)}"))
    return result if isinstance(result, int) else 0


def _prepare_streams() -> None:
    """Started with `>&-` there is no stdout at all: what is printed goes nowhere. With `<&-` there
    is nothing to read."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode))  # noqa: PTH123, SIM115
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and stream.errors == "strict":
            stream.reconfigure(errors="replace")  # a terminal of another encoding has no "…"


def _one_line(error: Exception) -> str:
    text = " ".join(str(error).split())
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def _report_error(error: SwarmError | click.ClickException) -> int:
    """Its exit code, once it is told; what was found comes before what was not."""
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
    """What its reader did not wait for goes nowhere, without Python's complaint at exit."""
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError:
            devnull = os.open(os.devnull, os.O_WRONLY)
            os.dup2(devnull, stream.fileno())
            os.close(devnull)
