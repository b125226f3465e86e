"""Tests for quoting and shortening text."""

from __future__ import annotations

from swarm.model.text import ellipsis, quote, truncate_id


def test_ids_and_ellipsis() -> None:
    assert truncate_id("abcdefghijklmnopqrstuvwxy") == "abcdefghijkl"
    assert truncate_id("sha256:0123456789abcdef") == "0123456789ab"
    assert ellipsis("hello", 5) == "hello"
    assert ellipsis("hello!", 5) == "hell…"
    assert ellipsis("日本語", 5) == "日本…"
    assert ellipsis("hello", 1) == "h"
    assert ellipsis("hello", 0) == ""


def test_quote() -> None:
    assert quote('a"b\\\n\x00é\u2028') == '"a\\"b\\\\\\n\\x00é\\u2028"'
