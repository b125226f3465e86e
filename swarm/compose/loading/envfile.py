"""The parser for unquoted NAME=VALUE files, used by `run --env-file` and `format: raw`.

The syntax follows docker/cli pkg/kvfile. See dotenv.py for Compose's own format,
which has quotes.
"""

from __future__ import annotations

import re
from collections.abc import Mapping


def lines_of(text: str) -> list[str]:
    """Split text at LF and CRLF only, since values may contain other Unicode line breaks."""
    return re.split("\r?\n", text.lstrip("\ufeff"))


def parse(text: str, environment: Mapping[str, str]) -> list[str]:
    """Return the file's NAME=VALUE entries, or raise ValueError.

    Values are literal, and lines that start with `#` are comments. A bare NAME takes its value from
    `environment` or is dropped.
    """
    variables: list[str] = []
    for number, line in enumerate(lines_of(text), 1):
        entry = line.lstrip()
        if not entry or entry.startswith("#"):
            continue
        name, equals, _ = entry.partition("=")
        if not name:
            raise ValueError(f"no variable name on line {number}")
        if " " in name or "\t" in name:
            raise ValueError(f"the variable name on line {number} contains whitespaces")
        if equals:
            variables.append(entry)
        elif name in environment:
            variables.append(f"{name}={environment[name]}")
    return variables
