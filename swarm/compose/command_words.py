"""Split a command that is written as one string into its words.

`docker compose` follows the rules of mattn/go-shellwords, and `docker stack deploy` follows
google/shlex. Neither runs a shell, and both differ from POSIX word splitting. We don't copy two
of their bugs. As in a shell, double quotes keep a backslash that escapes nothing, and a backslash
at the end of a line joins two lines.
"""

from __future__ import annotations

import re

from swarm.compose.dialect import Dialect

_QUOTED = r"""'(?P<single>[^']*)'|"(?P<double>(?:[^"\\]|\\.)*)"|(?P<escape>\\.)"""
_SPACE = r"(?P<space>[ \t\r\n]+)"
_PIECE_BY_DIALECT = {
    # A command substitution such as $(a b) is not split. A shell operator ends the command, and a
    # file descriptor number such as the 2 in "2>" counts as part of the operator.
    Dialect.COMPOSE: re.compile(
        rf"{_SPACE}|{_QUOTED}|(?P<operator>[;&|<>]|(?<!\S)[0-9]+>)"
        r"""|(?P<plain>\$\([^)]*\)|`[^`]*`|[^'"\\])""",
        re.DOTALL,
    ),
    Dialect.STACK: re.compile(rf"""{_SPACE}|{_QUOTED}|(?P<plain>[^'"\\])""", re.DOTALL),
}
_ESCAPE = re.compile(r"\\(.)", re.DOTALL)
# Between double quotes, a backslash escapes only these characters.
_ESCAPED = {'"': '"', "\\": "\\", "$": "$", "`": "`", "\n": ""}
_CONTROL_CHARACTERS = {"n": "\n", "t": "\t"}


def split_command(text: str, dialect: Dialect) -> tuple[list[str], str]:
    """Return the command's words, and the rest of the text if an operator such as && ended it.

    Raise ValueError if a quote isn't closed or the text ends with a backslash.
    """
    words: list[list[str]] = []
    position, is_in_word = 0, False
    while position < len(text):
        if dialect is Dialect.STACK and not is_in_word and text[position] == "#":
            position = f"{text}\n".index("\n", position)
            continue
        if text.startswith("\\\n", position):
            position += 2
            continue
        piece = _PIECE_BY_DIALECT[dialect].match(text, position)
        if piece is None:
            is_escape = text[position] == "\\"
            raise ValueError("it ends with \\" if is_escape else "the closing quote is missing")
        if piece.lastgroup == "operator":
            break
        if piece.lastgroup != "space":
            if not is_in_word:
                words.append([])
            words[-1].append(_unquote(piece, dialect))
        position, is_in_word = piece.end(), piece.lastgroup != "space"
    return ["".join(pieces) for pieces in words], text[position:]


def _unquote(piece: re.Match[str], dialect: Dialect) -> str:
    text = piece[piece.lastgroup or 0]
    if piece.lastgroup not in ("double", "escape"):
        return text
    special = _ESCAPED | (_CONTROL_CHARACTERS if dialect is Dialect.COMPOSE else {})
    if piece.lastgroup == "escape":
        return special.get(text[1], text[1])
    return _ESCAPE.sub(lambda escape: special.get(escape[1], escape[0]), text)
