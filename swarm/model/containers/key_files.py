"""Recognises files that hold a key or a password."""

import posixpath
import re

# Manuals tell people to create a file with `touch` or `echo {}`, so that a program can fill it.
_BLANK_BYTES_MAX = 3
# Code mentions the first line of a key too, but has no Base64 after it.
_PRIVATE_KEY = re.compile(rb"PRIVATE KEY( BLOCK)?-----(\s|\\n)+[A-Za-z0-9]{4}|AGE-SECRET-KEY-1")
_KEY_NAME = re.compile(
    r"\.env(\.\w+)?|\.?(htpasswd|pgpass|netrc)|.*\.(env|key|p12|pfx|jks|keystore|keytab|ppk)"
    r"|[\w.-]*(password|passwd|secret|token|credential|api.?key)[\w-]*(\.txt)?",
    re.IGNORECASE,
)


def is_key(path: str, data: bytes, *, is_hidden: bool) -> bool:
    """Return True if no image may hold a file. `is_hidden` says that its mode keeps others out."""
    has_name = _KEY_NAME.fullmatch(posixpath.basename(path))
    is_private = is_hidden and len(data) > _BLANK_BYTES_MAX
    return bool(has_name or is_private or has_private_key(data))


def has_private_key(data: bytes) -> bool:
    return _PRIVATE_KEY.search(data) is not None
