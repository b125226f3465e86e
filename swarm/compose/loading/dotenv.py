"""The parser for env files in Compose's format, which has quotes, comments and variables.

It reads every env file, except those that Docker takes literally (raw_env.py).
"""

from __future__ import annotations

import re
from collections import ChainMap
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple, cast

from swarm.compose.errors import ComposeError, Place
from swarm.compose.loading import interpolation
from swarm.model.text_files import check_text

_BLANK = r"[^\S\n]"
_NAME = rf"(?:export{_BLANK}++(?![=:]))?([\w.\-\[\]]++){_BLANK}*+"
# A file that was joined from several may have a byte order mark before any line.
_COMMENTS = re.compile(r"(?:[\s\ufeff]++|#.*+)*+")
_START = re.compile(rf"{_NAME}(?:([=:]){_BLANK}*+|$)", re.MULTILINE)
_UNQUOTED = re.compile(rf"(.*?)(?:{_BLANK}#.*)?$", re.MULTILINE)
_QUOTED = {one: re.compile(rf"{one}((?:[^{one}\\]++|\\.)*+){one}", re.DOTALL) for one in "'\""}
# A comment or the next variable may follow a closing quote. Other text is a part of the value.
_AFTER_QUOTE = {
    one: re.compile(rf"{_BLANK}*+$|{_BLANK}++(?:#|{_NAME}=)|#[^{one}\n]*+$", re.MULTILINE)
    for one in _QUOTED
}
_ESCAPES = {"n": "\n", "r": "\r", "t": "\t", '"': '"', "\\": "\\"}


class Entry(NamedTuple):
    name: str
    place: Place
    # The value with its variables unexpanded. It is None for a name without a value.
    literal: str | None
    # The text to interpolate. It is empty if the value has no variables.
    template: str = ""


def parse(text: str, file: str) -> Iterator[Entry]:
    """Yield a file's variables, or raise ComposeError or NotTextError. No error quotes a value.

    `text` comes from `decode_commented`.
    """
    start, end, line = 0, 0, 1
    while (skipped := _COMMENTS.match(text, end)) and skipped.end() < len(text):
        line += text.count("\n", start, skipped.end())
        start, place = skipped.end(), Place(file, line)
        if (named := _START.match(text, start)) is None:
            check_text(text[start:].partition("\n")[0], file, line)
            raise ComposeError(place, "this line is not in the form NAME=VALUE")
        if named[2]:
            entry, end = _parse_value(named[1], place, text, named.end())
            check_text(entry.literal or "", file, line)
        else:
            entry, end = Entry(named[1], place, None), named.end()
        yield entry


def _parse_value(name: str, place: Place, text: str, start: int) -> tuple[Entry, int]:
    """Return the entry whose value begins at `start`, and the position after it."""
    quote = text[start : start + 1]
    match = _QUOTED.get(quote, _UNQUOTED).match(text, start)
    if match is None:
        raise ComposeError(place, f"the closing quote of {name} is missing")
    if quote not in _QUOTED:
        literal = template = match[1].rstrip()
    elif not _AFTER_QUOTE[quote].match(text, match.end()):
        raise ComposeError(
            place,
            f"{name} has text after its closing quote. Write a {quote} inside the value as "
            f"\\{quote}, and begin a comment with #.",
        )
    elif quote == "'":
        literal, template = match[1].replace("\\'", "'"), ""
    else:
        # An escaped dollar sign becomes $$ so that interpolation leaves it alone.
        literal, template = _decode_escapes(match[1], "$"), _decode_escapes(match[1], "$$")
    return Entry(name, place, literal, template if "$" in template else ""), match.end()


def _decode_escapes(text: str, dollar: str) -> str:
    escapes = _ESCAPES | {"$": dollar}
    return re.sub(r"\\(.)", lambda m: escapes.get(m[1], m[0]), text, flags=re.DOTALL)


def evaluate(
    entries: Iterable[Entry],
    variables: Mapping[str, str],
    unset: dict[str, Place],
    earlier: Mapping[str, str] | None = None,
) -> dict[str, str | None]:
    """Return the values of a file's entries. A name that has none maps to None.

    Values can refer to `variables`, to previous entries and to the variables of `earlier` files.
    An undefined variable is recorded in `unset`. Raise ComposeError if a required one is missing.
    """
    found: dict[str, str | None] = {}
    known: dict[str, str] = {}
    seen = ChainMap(*cast("list[dict[str, str]]", [variables, known, earlier or {}]))
    size = 0
    for entry in entries:
        if entry.literal is None:
            # The caller gives the name its variable's value. Without one, an earlier line stays.
            found[entry.name] = None if entry.name in variables else found.get(entry.name)
            continue
        value = entry.literal
        try:
            if entry.template:
                value = interpolation.expand_value(
                    entry.template, seen, entry.place, entry.name, unset
                )
            size += len(value)
            if size > interpolation.CHARACTERS_MAX:
                raise interpolation.TooLongError
        except interpolation.TooLongError as error:
            raise ComposeError(entry.place, str(error)) from None
        except interpolation.InvalidTemplateError:
            pass  # A password may contain "${".
        found[entry.name] = known[entry.name] = value
    return found


def require_whole(values: Mapping[str, str | None]) -> None:
    """Raise ComposeError if an unset variable has removed a part of a key or a password."""
    for value in values.values():
        for gap in interpolation.gaps_of(value)[:1]:
            raise ComposeError(
                gap.place,
                f"{gap.key} uses {gap.variable or 'a variable'}, which isn't set. If the $ is a "
                "part of the value, put the value in single quotes.",
            )
