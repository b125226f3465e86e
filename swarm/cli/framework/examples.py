"""Examples in help texts. They are lines of `examples.sh`, which a test runs from top to bottom."""

from __future__ import annotations

import re
from pathlib import Path

_SCRIPT = Path(__file__).with_name("examples.sh")


def example_of(command_path: str) -> str:
    """Return a command's first example with its comment, or "" if it has none.

    Examples are lines of `examples.sh`, which a test runs. `command_path` is the command as typed,
    such as "swarmctl service create". A group gets the first example of any subcommand.
    """
    is_wanted = re.compile(rf"(?<![\w-]){re.escape(command_path)}(?![\w-])").search
    comment = ""
    for line in _SCRIPT.read_text().splitlines():
        if line.startswith("#"):
            comment = f"{line}\n"
        elif is_wanted(line):
            return comment + line
        else:
            comment = ""
    return ""
