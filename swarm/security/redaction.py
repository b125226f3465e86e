"""Removes secrets from the text of bug reports and errors."""

from __future__ import annotations

import re

REDACTED = "<redacted>"

_TOKEN = re.compile(r"SWM(?:TKN|USR)-[\w-]+|SWMKEY-[\w+/-]+")
_PATTERNS = (
    (_TOKEN, REDACTED),
    # Match PEM keys and certificates, including one that is cut off at the end of the text.
    (re.compile(r"-----BEGIN [^-]+-----.*?(-----END [^-]+-----|\Z)", re.DOTALL), REDACTED),
    # Match credentials in URLs. A lone username counts too, because it is often a token.
    (re.compile(r"(\w://)[^/\s]*@"), rf"\1{REDACTED}@"),
    (re.compile(r"(?i)(authorization:\s*)\S.*"), rf"\1{REDACTED}"),
    # Match NAME=value and "name: value" if the name suggests a secret.
    # A match starts only at the start of a word, so that a long word takes linear time.
    (
        re.compile(
            r"""(?ix)
            (?<![\w-])
            (?=[\w-]*(?:password|passwd|passphrase|secret|token|api[_-]?key|private[_-]?key))
            ([\w-]+["']?\s*[=:]\s*)
            ("(?:[^"\\]|\\.)*"|'[^']*'|\S+)"""
        ),
        rf"\1{REDACTED}",
    ),
)


def redact_tokens(text: str) -> str:
    """Replace only tokens and unlock keys, so that the rest of a message stays readable."""
    return _TOKEN.sub(REDACTED, text)


def redact(text: str) -> str:
    """Replace anything that looks like a token, key or password.

    This is a best-effort filter, so don't pass it text that is known to be secret.
    """
    for pattern, instead in _PATTERNS:
        text = pattern.sub(instead, text)
    return text
