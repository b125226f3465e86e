"""Generate the pages in docs/reference/commands/ from the CLI's help texts.

With `--check`, only report whether the pages are up to date.
"""

import sys
from collections.abc import Iterator
from pathlib import Path

import click

from swarm.cli.main import cli
from swarm.node.main import command as swarmd

FOLDER = Path(__file__).resolve().parent.parent / "docs" / "reference" / "commands"
_WIDTH = 80


def main() -> int:
    pages = {FOLDER / name: text for name, text in _render_pages()}
    if "--check" in sys.argv[1:]:
        existing = {file: file.read_text() for file in FOLDER.glob("*.md")}
        if existing != pages:
            print("docs/reference/commands differs from the help texts. Run `make commands`.")
            return 1
        return 0
    for file in FOLDER.glob("*.md"):
        file.unlink()
    for file, text in pages.items():
        file.write_text(text)
    return 0


def _render_pages() -> Iterator[tuple[str, str]]:
    """Yield the name and the text of each page."""
    context = _new_context(cli, "swarmctl", None)
    verbs: list[str] = []
    nouns: list[tuple[str, str]] = []
    for name, command in _visible_commands(cli, context):
        if isinstance(command, click.Group):
            nouns.append((name, _short_help(command)))
            yield f"{name}.md", _render_page(command, name, context)
        else:
            verbs += _help_sections(command, name, context)
    table = [f"| [`swarmctl {name}`]({name}.md) | {about} |" for name, about in nouns]
    index = [
        "# Commands",
        "`swarmctl` controls the cluster. Its commands are grouped by noun:",
        "\n".join(["| | |", "|---|---|", *table]),
        "Other pages: [`swarmd`](swarmd.md), the daemon on every node.",
        "These commands have no noun. Most of them are short for a command of a noun.",
        *verbs,
    ]
    yield "index.md", "\n\n".join(index) + "\n"
    yield "swarmd.md", _render_page(swarmd, "swarmd", None)


def _render_page(command: click.Command, name: str, parent: click.Context | None) -> str:
    path = _new_context(command, name, parent).command_path
    return "\n\n".join([f"# {path}", *_help_sections(command, name, parent)[1:]]) + "\n"


def _help_sections(command: click.Command, name: str, parent: click.Context | None) -> list[str]:
    """Return the heading and help text of a command and of all its subcommands."""
    context = _new_context(command, name, parent)
    with context:
        text = "\n".join(line.rstrip() for line in command.get_help(context).splitlines())
    sections = [f"## {context.command_path}", f"```text\n{text}\n```"]
    for child, found in _visible_commands(command, context):
        sections += _help_sections(found, child, context)
    return sections


def _new_context(command: click.Command, name: str, parent: click.Context | None) -> click.Context:
    # Use a fixed width, because click would otherwise wrap the help to the terminal.
    return click.Context(
        command, info_name=name, parent=parent, terminal_width=_WIDTH, max_content_width=_WIDTH
    )


def _visible_commands(
    command: click.Command, context: click.Context
) -> Iterator[tuple[str, click.Command]]:
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            found = command.get_command(context, name)
            if found is not None and not found.hidden:
                yield name, found


def _short_help(command: click.Command) -> str:
    return (command.short_help or command.help or "").strip().partition("\n")[0]


if __name__ == "__main__":
    sys.exit(main())
