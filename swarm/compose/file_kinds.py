"""Tells databases and settings from a project's other files."""

from __future__ import annotations

import posixpath
import re

from swarm.compose.disk import Status
from swarm.model.containers.key_files import BLANK_BYTES_MAX
from swarm.model.databases import DATABASE_FILE, SQLITE_HEADER

_SETTINGS_NAME = re.compile(r"[^.]*|.*\.(ya?ml|json|toml|ini|conf|cfg|cnf|properties|xml|txt|php)")
_PASSWORD = re.compile(rb"(?i)(pass(word|wd)?|secret|token|key)['\"]? *[:=,]|://[^\s/@]{1,200}@")
# By convention, programs only read drop-in folders such as conf.d. The others are as common.
_READ_FOLDER = re.compile(
    r"(.*\.d|/(etc|usr/share)/(nginx|prometheus)|.*/(provisioning|secrets))(/.*)?"
)
_READ_FILE = re.compile(
    r"(.*/etc|/usr/share)/.*|.*\.(sh|sql|py|rb|css|html|png|jpe?g|svg|ico|pem|crt|conf|template)"
)


def may_hold_password(path: str, data: bytes) -> bool:
    return bool(_SETTINGS_NAME.fullmatch(posixpath.basename(path)) and _PASSWORD.search(data))


def is_database(path: str, status: Status, start: bytes = b"") -> bool:
    """Return True if a file with these first bytes is part of a database, and isn't empty."""
    has_name = DATABASE_FILE.fullmatch(posixpath.basename(path))
    return bool(status.size_bytes and has_name) or start.startswith(SQLITE_HEADER)


def is_read_folder(target: str) -> bool:
    """Return True if programs only read what is at or below this path of a container."""
    return _READ_FOLDER.fullmatch(target) is not None


def is_only_read(target: str, status: Status) -> bool:
    """Return True if a program won't write to what it finds at `target`, even without `ro`."""
    if status.is_folder:
        return is_read_folder(target)
    is_data = status.size_bytes <= BLANK_BYTES_MAX or is_database(status.real_path, status)
    return not is_data and (is_read_folder(target) or _READ_FILE.fullmatch(target) is not None)
