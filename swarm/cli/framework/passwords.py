"""Reads the password of a backup, which must never appear on a command line."""

from __future__ import annotations

import sys

import click

from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import STRING
from swarm.cli.framework.input_files import read_text

password_file_flag = click.option(
    "--password-file", type=STRING, help="Read the password from a file (default: ask for it)"
)


def read_password(path: str | None, *, confirm: bool) -> str:
    """Read a password from a file, or prompt the user if `path` is None."""
    if path is None:
        if not sys.stdin.isatty():
            raise CliError("The password can't be typed here. Give it with --password-file.")
        if confirm:
            click.echo("Keep the password that you type now. A restore needs it.", err=True)
        prompt = "Password of the backup"
        return click.prompt(prompt, hide_input=True, confirmation_prompt=confirm, err=True)
    return read_text(path, "password file").rstrip("\r\n")
