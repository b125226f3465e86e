"""The parser for env files that Docker takes literally: `run --env-file` and `format: raw`.

The syntax follows docker/cli pkg/kvfile. All other env files are read by dotenv.py.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from swarm.compose.errors import ComposeError, Place
from swarm.compose.loading.dotenv import Entry
from swarm.model.text_files import check_text

_LINE = re.compile(r"^[^\S\n]*+([^#\n].*)", re.MULTILINE)


def parse(text: str, file: str) -> Iterator[Entry]:
    """Yield a file's variables, or raise ComposeError or NotTextError.

    `text` comes from `decode_commented`. A line that starts with `#` is a comment.
    """
    start, line = 0, 1
    for match in _LINE.finditer(text):
        line += text.count("\n", start, match.start())
        start, place = match.start(), Place(file, line)
        name, equals, value = check_text(match[1], file, line).partition("=")
        if not name:
            raise ComposeError(place, "the variable's name is missing. Write NAME=VALUE.")
        if " " in name or "\t" in name:
            raise ComposeError(place, "the variable's name contains whitespace. Write NAME=VALUE.")
        yield Entry(name, place, value if equals else None)
