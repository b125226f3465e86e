"""Tests for redacting sensitive data from bug reports and errors."""

import pytest

from swarm.security.redaction import redact

TOKEN = "SWMTKN-1-27uibc03mv3833tzc0em350qq461pf70efgwqh5avnsl611570-7kcm55hyhoscc3d6ca792hyi4"
KEY = "-----BEGIN EC PRIVATE KEY-----\nMHcCAQEEIBx\nAwEHoUQDQgAE\n-----END EC PRIVATE KEY-----"


@pytest.mark.parametrize(
    ("text", "left"),
    [
        (f"joined with {TOKEN}, well", "joined with <redacted>, well"),
        ("unlock with SWMKEY-1-ab+cd/ef, then", "unlock with <redacted>, then"),
        (f"key {KEY} end", "key <redacted> end"),
        (KEY[:60], "<redacted>"),
        ("DB_PASSWORD=hunter2 DEBUG=1", "DB_PASSWORD=<redacted> DEBUG=1"),
        ('api-key = "two words"\nport = 1', "api-key = <redacted>\nport = 1"),
        ('{"token": "abc", "a": 1}', '{"token": <redacted>, "a": 1}'),
        ("pull https://me:pass@registry/x", "pull https://<redacted>@registry/x"),
        ("at redis://:pass@cache:6379/0", "at redis://<redacted>@cache:6379/0"),
        ("clone https://ghp_abc@host/x", "clone https://<redacted>@host/x"),
        ("http://me:p@ss@proxy:3128", "http://<redacted>@proxy:3128"),
        ("from https://host/@scope/x to me@host", "from https://host/@scope/x to me@host"),
        (r'{"password": "a\"b c", "a": 1}', '{"password": <redacted>, "a": 1}'),
        ("Authorization: Bearer abc def", "Authorization: <redacted>"),
        ("node n1 is down; token is wrong", "node n1 is down; token is wrong"),
    ],
)
def test_redacted(text: str, left: str) -> None:
    assert redact(text) == left


@pytest.mark.parametrize("part", ["a", "a-", "token"])
def test_secrets_after_a_very_long_word_are_redacted(part: str) -> None:
    # A pattern that rescans the word from each character would need many minutes.
    word = part * (200_000 // len(part))
    text = f"{word} https://me@host {word}_secret=abc"
    left = redact(text).replace(word, "WORD")
    assert left == "WORD https://<redacted>@host WORD_secret=<redacted>"
