"""Reads the password of a backup, which must never appear on a command line."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from swarm.cli.framework.errors import CliError


def read_password(path: str | None, noun: str, *, confirm: bool) -> str:
    """Read a password from a file, or prompt the user if `path` is None.

    `noun` is the first word of the command's flag, such as "password" in --password-file.
    """
    if path is None:
        if not sys.stdin.isatty():
            raise CliError(f"The {noun} can't be typed here. Give it with --{noun}-file.")
        if confirm:
            click.echo(f"Keep the {noun} that you type now. A restore needs it.", err=True)
        prompt = f"{noun.capitalize()} of the backup"
        answer: str = click.prompt(prompt, hide_input=True, confirmation_prompt=confirm, err=True)
        return answer
    try:
        return Path(path).read_text().rstrip("\r\n")
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is not a text file"
        raise CliError(f"cannot read the {noun} file {path}: {reason}") from None
