"""Quote, shorten and list names and IDs for messages and tables."""

from collections.abc import Sequence
from unicodedata import east_asian_width

# Docker and swarmctl show this many characters of an ID. They are a container's default hostname.
SHORT_ID_LENGTH = 12


def quote(text: str) -> str:
    """Quote and escape a string like Go's `strconv.Quote`."""
    escapes = {"\\": "\\\\", '"': '\\"', "\n": "\\n", "\t": "\\t", "\r": "\\r"}
    escapes |= {"\a": "\\a", "\b": "\\b", "\f": "\\f", "\v": "\\v"}
    return '"' + "".join(escapes.get(c) or _escape_char(c) for c in text) + '"'


def truncate_id(identifier: str) -> str:
    """Return the first 12 characters of an ID, without any "sha256:" prefix."""
    return identifier.rpartition(":")[2][:SHORT_ID_LENGTH]


def display_width(text: str) -> int:
    """Return the text's width in terminal columns, counting wide characters as two."""
    if text.isascii():
        return len(text)
    return sum(2 if east_asian_width(c) in "WF" else 1 for c in text)


def ellipsis(text: str, width: int) -> str:
    """Truncate the text to `width` columns, ending it with "…" if it was too long."""
    if width <= 0:
        return ""
    if display_width(text) <= width:
        return text
    if width == 1:
        return text[:1]
    kept, used = 0, 0
    for char in text:
        used += display_width(char)
        if used > width - 1:
            break
        kept += 1
    return text[:kept] + "…"


def blank_unprintable(text: str) -> str:
    """Replace control characters with spaces, so that the text can't control a terminal."""
    return "".join(char if char.isprintable() else " " for char in text)


def join_lines(text: str) -> str:
    """Put a text on one line. Spaces inside a line stay, because a quoted path may have them."""
    return " ".join(filter(None, map(str.strip, text.replace("\t", " ").splitlines())))


def capitalize(text: str) -> str:
    """Begin a sentence. Unlike `str.capitalize`, this keeps the case of names."""
    return text[:1].upper() + text[1:]


def format_count(number: int, noun: str) -> str:
    """Return a text such as "1 file" or "2 files"."""
    return f"{number} {noun}{'' if number == 1 else 's'}"


def join_names(names: Sequence[str], shown: int = 5, separator: str = ", ") -> str:
    """Return a text such as "a, b, c and 4 more"."""
    more = f" and {len(names) - shown} more" if len(names) > shown else ""
    return separator.join(names[:shown]) + more


def name_all(noun: str, names: Sequence[str], shown: int = 5) -> str:
    """Return a text such as "service web" or "services web, db"."""
    return f"{noun}{'s' if len(names) > 1 else ''} {join_names(names, shown)}"


def _escape_char(char: str) -> str:
    if char.isprintable():
        return char
    code = ord(char)
    if code < 0x80:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"
