"""Read the rule of a hand-written router, to tell which hosts it can match.

Source: Traefik's reference, "Rules & Priority". If in doubt, a rule can match.
"""

from __future__ import annotations

import re
from collections.abc import Callable

# With these three values, `min` is AND, `max` is OR, and the negative is NOT.
_NO, _MAYBE, _YES = -1, 0, 1
_TEXT = r"`[^`]*`|\"(?:[^\"\\]|\\.)*\""
_TOKEN = re.compile(rf"\b(\w+)\(((?:{_TEXT}|[\s,])*)\)|&&|\|\||[!()]")
_HOST_MATCHERS = ("host", "hostsni")
_PATTERN_MATCHERS = ("hostregexp", "hostsniregexp")
# This reads a pattern backwards, and takes the plain characters at its end. A dot must be escaped.
_REVERSED_END = re.compile(r"(?:\.\\(?!\\)|\]\.\[|[a-z0-9-](?!\\))*")


def can_match(rule: str, host: str) -> bool:
    """Return True if the rule can match a request for this host."""

    def judge(matcher: str, text: str) -> int:
        if matcher in _PATTERN_MATCHERS:
            return _MAYBE if _can_pattern_match(text, host) else _NO
        return _YES if text in (host, "*", f"*.{host.partition('.')[2]}") else _NO

    return _evaluate(rule, judge) != _NO


def can_match_unnamed_host(rule: str) -> bool:
    """Return True unless the rule is limited to hosts that it names in full."""

    def judge(matcher: str, text: str) -> int:
        return _MAYBE if matcher in _PATTERN_MATCHERS or "*" in text else _NO

    return _evaluate(rule, judge) != _NO


def _can_pattern_match(pattern: str, host: str) -> bool:
    """Compare only the pattern's plain end, because a user's pattern could run for hours."""
    if re.search(r"\||\\[xpq0-9]", pattern):
        return True
    found = _REVERSED_END.match(pattern.removesuffix("$")[::-1])
    end = re.sub(r"[\\\[\]]", "", found[0][::-1] if found else "")
    return host.endswith(end) if pattern.endswith("$") else end in host


def _evaluate(rule: str, judge: Callable[[str, str], int]) -> int:
    """Return the rule's value. `judge` gives that of a matcher for hosts and one of its texts."""
    outer: list[tuple[int, int, int]] = []
    alternatives, conditions, sign = _NO, _YES, 1
    for token in _TOKEN.finditer(rule.lower()):
        if token[0] == "!":
            sign = -sign
        elif token[0] == "||":
            alternatives, conditions = max(alternatives, conditions), _YES
        elif token[0] == "(":
            outer.append((alternatives, conditions, sign))
            alternatives, conditions, sign = _NO, _YES, 1
        elif token[0] == ")" and outer:
            value = max(alternatives, conditions)
            alternatives, conditions, sign = outer.pop()
            conditions, sign = min(conditions, sign * value), 1
        elif matcher := token[1]:
            texts = (text[1:-1].removesuffix(".") for text in re.findall(_TEXT, token[2]))
            is_of_host = matcher in (*_HOST_MATCHERS, *_PATTERN_MATCHERS)
            values = [judge(matcher, text) for text in texts if is_of_host]
            conditions, sign = min(conditions, sign * max(values, default=_MAYBE)), 1
    return _MAYBE if outer else max(alternatives, conditions)
