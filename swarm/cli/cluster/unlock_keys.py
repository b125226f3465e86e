"""Asks for the unlock key, and shows it."""

import sys

import click

from swarm.cli.framework.input_files import read_stdin_line


def read_unlock_key() -> str:
    if sys.stdin.isatty():
        key: str = click.prompt("Enter unlock key", prompt_suffix=": ", hide_input=True)
    else:
        key = read_stdin_line()
    return key.strip()


def print_unlock_key(key: str) -> None:
    click.echo(
        "To unlock a swarm manager after it restarts, run the `swarmctl swarm unlock`\n"
        f"command and provide the following key:\n\n    {key}\n\n"
        "Please remember to store this key in a password manager, since without it you\n"
        "will not be able to restart the manager."
    )
