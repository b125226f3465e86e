"""Print the help texts and the messages of swarm as Markdown, to read or measure them together.

    collect_texts.py            everything
    collect_texts.py help       what `--help` prints
    collect_texts.py messages   errors, warnings and other sentences, module by module

Messages are found in the source code: every string of three words or more that a user may read. A
field of an f-string is shown by its name in capitals.
"""

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import click

from swarm.cli.main import cli
from swarm.node.main import command as swarmd

SOURCE = Path(__file__).resolve().parent.parent / "swarm"
# These packages are skipped, because their strings are generated or meant for developers.
_NOT_FOR_USERS = ("api/v1", "manager/core/consensus/raft")
# String arguments of these functions are not user-facing messages.
_OTHER_CALLS = {
    "AssertionError", "LazyCommand", "NotImplementedError", "TypeVar", "cast", "compile", "debug",
    "execute", "executescript", "fullmatch", "getattr", "match", "search", "sub",
}  # fmt: skip
# Matches strings that contain nftables rules or Python code.
_CODE = re.compile(r"\b(table|chain|element) ip\b|\bimport \w+[,;]")
_HELP_KEYWORDS = {"help", "short_help", "epilog", "metavar"}
_WORD = re.compile(r"(?<!\S)[`'\"(]?[A-Za-z][a-z'-]*[`'\").,:]*(?!\S)")
_WORDS_MIN = 3


def main() -> int:
    wanted = sys.argv[1:] or ["help", "messages"]
    if "help" in wanted:
        print("# Help texts\n")
        for name, command in [("swarmctl", cli), ("swarmd", swarmd)]:
            print("\n\n".join(_help_texts(command, name, None)) + "\n")
    if "messages" in wanted:
        print("# Messages\n")
        for file in sorted(SOURCE.rglob("*.py")):
            name = file.relative_to(SOURCE).as_posix()
            if name.startswith(_NOT_FOR_USERS):
                continue
            if messages := list(dict.fromkeys(_find_messages(ast.parse(file.read_text())))):
                print(f"## swarm/{name}\n")
                print("\n\n".join(messages) + "\n")
    return 0


def _help_texts(command: click.Command, name: str, parent: click.Context | None) -> Iterator[str]:
    """Yield the title, description and flag help of a command and its subcommands."""
    context = click.Context(command, info_name=name, parent=parent)
    yield f"## {context.command_path}"
    yield from (_one_line(text) for text in (command.help, command.epilog) if text)
    for parameter in command.params:
        if text := getattr(parameter, "help", None):
            yield _one_line(text)
    if isinstance(command, click.Group):
        for verb in command.list_commands(context):
            below = command.get_command(context, verb)
            if below and not below.hidden:
                yield from _help_texts(below, verb, context)


def _find_messages(node: ast.AST) -> Iterator[str]:
    """Yield the user-facing messages in a syntax tree, in source order."""
    if isinstance(node, ast.Call) and _callee_name(node) in _OTHER_CALLS:
        return
    if isinstance(node, ast.Assert) or _is_docstring(node):
        return
    if isinstance(node, ast.keyword) and node.arg in _HELP_KEYWORDS:
        return
    if isinstance(node, ast.Constant | ast.JoinedStr):
        text = _one_line(_string_text(node))
        if len(_WORD.findall(text)) >= _WORDS_MIN and not _CODE.search(text):
            yield text
        return
    for child in ast.iter_child_nodes(node):
        yield from _find_messages(child)


def _is_docstring(node: ast.AST) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)


def _string_text(node: ast.AST) -> str:
    """Return the text of a string, or of an f-string with the names of its fields in capitals."""
    if isinstance(node, ast.JoinedStr):
        return "".join(map(_string_text, node.values))
    if isinstance(node, ast.FormattedValue):
        names = re.findall(r"[A-Za-z]+", ast.unparse(node.value))
        return (names[-1] if names else "value").upper()
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""


def _callee_name(call: ast.Call) -> str:
    function = call.func
    return getattr(function, "attr", None) or getattr(function, "id", "")


def _one_line(text: str) -> str:
    return " ".join(text.replace("\b", "").split())


if __name__ == "__main__":
    sys.exit(main())
