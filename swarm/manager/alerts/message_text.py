"""Prepares a message for its receiver, so that it fits, pings nobody and isn't taken for markup.

A message quotes names, errors and log lines, which anybody may have written.
"""

from __future__ import annotations

import json
import re
from bisect import bisect_left
from typing import cast

from apprise import NotifyBase, NotifyFormat, OverflowMode, conversion

from swarm.model.text import format_count

# Matches the start of @name, <@U123>, <!channel>, <#C123> and <users/all>. The "@" in an address or
# before a digest stays as it is, so that commands can be pasted.
_MENTION = re.compile(
    r"(?<![a-z0-9])@|@(?=everyone|here|room|channel|all)|<(?=[!#]|users/)", re.IGNORECASE | re.ASCII
)
_ZERO_WIDTH_SPACE = "\u200b"
# apprise sends plain text to these receivers as it is, but they render it as Markdown.
_MARKDOWN_RECEIVERS = ("Discord", "Fluxer", "Guilded", "Mattermost", "Notifiarr", "Stoat")
_MARKDOWN_SIGN = re.compile(r"[\\`*_~|\[\]<>#&$]|^[-+=]", re.MULTILINE)
# apprise may add this many bytes when it puts the title into the body.
_TITLE_MARKUP_BYTES = 16


def prepare_body(service: NotifyBase, title: str, body: str) -> str:
    """Return the body to send as plain text. If it is too long, its end says what was cut."""
    room_bytes = service.body_maxlen - len(title.encode()) - _TITLE_MARKUP_BYTES

    def is_too_long(text: str) -> bool:
        return _measure(service, _escape(service, text)) > room_bytes

    # With `?overflow=split`, the user has asked for several messages instead.
    has_limit = service.body_maxlen > 0 and service.overflow_mode != OverflowMode.SPLIT
    if has_limit and is_too_long(body):
        lengths = range(1, min(len(body), room_bytes))
        length = bisect_left(lengths, True, key=lambda length: is_too_long(_cut(body, length)))
        # A pager has no room for the whole hint.
        body = _cut(body, length) if length else "(cut)"
    return _escape(service, body)


def _cut(body: str, length: int) -> str:
    lines = format_count(body.count("\n", length + 1) + 1, "line")
    return f"{body[:length]}…\nThe end was cut ({lines}). See `swarmctl explain cluster`."


def _escape(service: NotifyBase, text: str) -> str:
    text = _MENTION.sub(rf"\g<0>{_ZERO_WIDTH_SPACE}", text)
    if service.body_max_line_count > 0:
        text = text.replace("\n", " ")  # apprise would drop the later lines.
    if service.resolve_format(NotifyFormat.TEXT) != NotifyFormat.TEXT:
        return text  # apprise escapes it.
    if str(service.service_name) == "Zulip":
        # Zulip's Markdown has no escapes. Only a line with the same fence ends a block of code.
        return "```text\n" + text.replace("``", f"`{_ZERO_WIDTH_SPACE}`") + "\n```"
    if str(service.service_name) in _MARKDOWN_RECEIVERS:
        return _MARKDOWN_SIGN.sub(r"\\\g<0>", text)
    return text


def _measure(service: NotifyBase, text: str) -> int:
    """Return the bytes that a text takes in a request, which is the strictest way to count."""
    target = service.resolve_format(NotifyFormat.TEXT)
    converted = cast("str", conversion.convert_between(NotifyFormat.TEXT, target, text))
    sent = service.dialect_convert(converted, target)
    return len(json.dumps(sent, ensure_ascii=False).encode())
