"""The top-level keys that say which of a project's files may leave its user's machine."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Sequence
from dataclasses import replace

from swarm.compose.errors import ComposeError
from swarm.compose.tree import RESET, Mapping, Scalar, as_listing, as_text
from swarm.model.quoting import quote_yaml

# These files reach a volume although Git ignores them.
SEND_KEY = "x-send"
NEVER_SEND_KEY = "x-never-send"
_PLAIN_YAML = re.compile(r"(\.\.?|~)?/[\w./*@+-]*|\.")


def parse_patterns(tree: Mapping, key: str) -> tuple[str, ...]:
    """Return the paths below a key as the file writes them, or raise ComposeError."""
    items = as_listing(tree.get(key), key)
    patterns = tuple(as_text(item, f"each entry of {key}") for item in items)
    if not all(patterns):
        raise ComposeError(items.place, f"{key} has an empty entry. Write a path, such as ./dist.")
    return patterns


def add_included_patterns(tree: Mapping, included: Mapping, folder: str) -> Mapping:
    """Add the patterns of an included file. `folder` leads from the tree's folder to its own."""
    for key in (SEND_KEY, NEVER_SEND_KEY):
        paths = (
            one if one.startswith("~") else posixpath.normpath(posixpath.join(folder, one))
            for one in parse_patterns(included, key)
        )
        added, written = [Scalar(path, included.place_of(key)) for path in paths], tree.get(key)
        if added and not (written and written.tag == RESET):
            own = as_listing(written, key)
            tree = tree.with_key(key, replace(own, items=(*own.items, *added)))
    return tree


def suggest_line(key: str, listed: Sequence[str], added: Iterable[str]) -> str:
    """Return the end of a sentence that tells the user how to add patterns to the `listed` ones."""
    line = _format_line(key, [*listed, *added])
    if listed:
        return f"replace the Compose file's {key} with `{line}`"
    return f"put `{line}` at the top of the Compose file"


def _format_line(key: str, patterns: Iterable[str]) -> str:
    """Return the line of a Compose file that `parse_patterns` reads as these patterns."""
    words = (
        one if _PLAIN_YAML.fullmatch(one) else quote_yaml(one) for one in dict.fromkeys(patterns)
    )
    return f"{key}: [{', '.join(words)}]"
