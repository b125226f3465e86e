"""Split a command that is written as one string into its words.

The rules are those of mattn/go-shellwords, which `docker compose` uses. It runs no shell, and
differs from POSIX word splitting. We don't copy two of its bugs. As in a shell, double quotes keep
a backslash that escapes nothing, and a backslash at the end of a line joins two lines.
"""

from __future__ import annotations

import re

_QUOTED = r"""'(?P<single>[^']*)'|"(?P<double>(?:[^"\\]|\\.)*)"|(?P<escape>\\.)"""
_SPACE = r"(?P<space>[ \t\r\n]+)"
# A command substitution such as $(a b) is not split. A shell operator ends the command, and a file
# descriptor number such as the 2 in "2>" counts as part of the operator.
_PIECE = re.compile(
    rf"{_SPACE}|{_QUOTED}|(?P<operator>[;&|<>]|(?<!\S)[0-9]+>)"
    r"""|(?P<plain>\$\([^)]*\)|`[^`]*`|[^'"\\])""",
    re.DOTALL,
)
_ESCAPE = re.compile(r"\\(.)", re.DOTALL)
# Between double quotes, a backslash escapes only these characters.
_ESCAPED = {'"': '"', "\\": "\\", "$": "$", "`": "`", "\n": "", "n": "\n", "t": "\t"}


def split_command(text: str) -> tuple[list[str], str]:
    """Return the command's words, and the rest of the text if an operator such as && ended it.

    Raise ValueError if a quote isn't closed or the text ends with a backslash.
    """
    words: list[list[str]] = []
    position, is_in_word = 0, False
    while position < len(text):
        if text.startswith("\\\n", position):
            position += 2
            continue
        piece = _PIECE.match(text, position)
        if piece is None:
            is_escape = text[position] == "\\"
            raise ValueError("it ends with \\" if is_escape else "the closing quote is missing")
        if piece.lastgroup == "operator":
            break
        if piece.lastgroup != "space":
            if not is_in_word:
                words.append([])
            words[-1].append(_unquote(piece))
        position, is_in_word = piece.end(), piece.lastgroup != "space"
    return ["".join(pieces) for pieces in words], text[position:]


def _unquote(piece: re.Match[str]) -> str:
    text = piece[piece.lastgroup or 0]
    if piece.lastgroup not in ("double", "escape"):
        return text
    if piece.lastgroup == "escape":
        return _ESCAPED.get(text[1], text[1])
    return _ESCAPE.sub(lambda escape: _ESCAPED.get(escape[1], escape[0]), text)
