"""Decide which values of a spec are shown only to a user who asks with `--show-values`.

Plans and histories end up in CI logs and chats. A spec doesn't record where a variable was
interpolated, so all fields that people put passwords into are hidden.
"""

from __future__ import annotations

import re
from typing import Any, cast

from swarm.model.docker.json_values import Json
from swarm.model.docker.original_settings import ORIGINAL_SETTINGS_LABEL
from swarm.model.services.settings import SNAPSHOT_AFTER, SNAPSHOT_BEFORE

HIDDEN = "(hidden)"
# Docker's JSON has these keys for commands, and for the options of volume and log drivers.
_COMMAND_KEYS = ("Command", "Args", "Test")
_MAP_KEYS = ("Env", "Labels", "Options", "Passwords")
_FREE_TEXT_LABELS = (ORIGINAL_SETTINGS_LABEL, SNAPSHOT_BEFORE.label, SNAPSHOT_AFTER.label)
# Traefik's middlewares are left out, because they hold password hashes and headers.
_PUBLIC_LABEL = re.compile(
    r"(swarm|com\.docker)\..*|traefik\.(enable|(swarm|docker)\..*|\w+\.routers\..*|.*\.port)",
    re.IGNORECASE,
)


class Hidden(str):
    """A value that is compared like any other, but printed as `HIDDEN`."""

    __slots__ = ()


def is_public_label(key: str, value: str) -> bool:
    """Return True for a label that configures swarm or routes a domain."""
    # A router's rule can compare a header or a query with a token.
    is_free_text = key in _FREE_TEXT_LABELS or "Header" in value or "Query" in value
    return bool(_PUBLIC_LABEL.fullmatch(key)) and not is_free_text


def hide_values(value: Any, key: str = "") -> Any:
    """Return a copy of a spec's JSON in which each value that may be a password is `Hidden`."""
    if key in _COMMAND_KEYS:
        return Hidden(repr(value))
    if isinstance(value, list):
        return [hide_values(item) for item in cast("list[Any]", value)]
    if not isinstance(value, dict):
        return value
    parts = cast("Json", value).items()
    if key not in _MAP_KEYS:
        return {name: hide_values(part, name) for name, part in parts}
    return {
        name: text if key == "Labels" and is_public_label(name, text) else Hidden(text)
        for name, text in parts
    }
