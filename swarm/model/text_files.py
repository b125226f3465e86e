"""Turns the bytes of a file that a person has typed into text. No other code decodes such files."""

from __future__ import annotations

import re

import webencodings

# The decoder leaves a surrogate for each byte that isn't UTF-8.
_STRAY_BYTE = re.compile("[\udc80-\udcff]")


class NotTextError(ValueError):
    """A file isn't saved in an encoding that we read. The message names the file and the line."""

    reason = "this isn't UTF-8 text. Save the file as UTF-8."

    def __init__(self, name: str, line: int) -> None:
        super().__init__(f"{name}:{line}: {self.reason}")
        self.line = line


def decode_text(content: bytes, name: str) -> str:
    """Return a file's text, with LF at the end of each line, or raise NotTextError.

    A byte order mark may declare UTF-8 or UTF-16. A file without one must be UTF-8.
    """
    return check_text(decode_commented(content, name), name)


def decode_commented(content: bytes, name: str) -> str:
    """Decode a file as `decode_text` does, but allow that its comments are in another encoding.

    The caller must pass everything except the comments to `check_text`.
    """
    try:
        text, _ = webencodings.decode(content, "utf-8", "surrogateescape")
    except UnicodeDecodeError:
        raise NotTextError(name, 1) from None
    # Between other line ends, a single CR is a character, as in a command that removes CRs.
    text = text.replace("\r\n" if "\n" in text else "\r", "\n")
    # UTF-16 without its mark is valid UTF-8, in which every second character is NUL.
    if "\0" in text:
        raise NotTextError(name, text.count("\n", 0, text.index("\0")) + 1)
    return text


def check_text(text: str, name: str, line: int = 1) -> str:
    """Return a part of a file that begins in `line`. Raise NotTextError if it wasn't UTF-8."""
    if stray := _STRAY_BYTE.search(text):
        raise NotTextError(name, line + text.count("\n", 0, stray.start()))
    return text
