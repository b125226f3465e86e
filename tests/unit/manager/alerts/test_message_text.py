"""Tests of the requests that apprise makes for a message. The transport is replaced."""

import io
import json
import re
from collections.abc import Callable
from typing import Any

import pytest
import requests

from swarm.manager.alerts import sender

# Before Python 3.13, apprise imports this module for its e-mails.
pytestmark = pytest.mark.filterwarnings("ignore:'imghdr' is deprecated")

NTFY = "ntfy://127.0.0.1/alerts"
DISCORD = "discord://1234567890/abcdefghijklmnop"
MATTERMOST = "mmost://127.0.0.1/token"
SLACK = "slack://T1/B1/token"
TELEGRAM = "tgram://123456789:token/1"
MATRIX = "matrix://user:token@127.0.0.1?mode=matrix"
Send = Callable[[str, str], dict[str, Any]]


@pytest.fixture
def send(monkeypatch: pytest.MonkeyPatch) -> Send:
    """Return a function that sends a body to a URL, and returns the JSON of the only request."""

    def send(url: str, body: str) -> dict[str, Any]:
        payloads: list[dict[str, Any]] = []

        def answer(_: object, request: Any, **_options: object) -> requests.Response:
            payloads.append(json.loads(request.body))
            response = requests.Response()
            response.status_code, response.raw = 200, io.BytesIO(b"ok")
            return response

        monkeypatch.setattr("requests.adapters.HTTPAdapter.send", answer)
        monkeypatch.setattr("signal.alarm", int)
        monkeypatch.setattr("logging.basicConfig", dict)
        monkeypatch.setattr("sys.stdin", io.StringIO(json.dumps([url, "swarm: 1", body, "info"])))
        assert sender._main() == 0
        (payload,) = payloads
        return payload

    return send


@pytest.mark.parametrize("word", ["x", "ж😀", '"<@_&'])
@pytest.mark.parametrize(
    ("url", "key", "limit_bytes"),
    [
        (NTFY, "message", 4095),
        (f"{NTFY}?overflow=truncate", "message", 4095),
        (DISCORD, "content", 2000),
        (MATTERMOST, "text", 4000),
        (TELEGRAM, "text", 4096),
    ],
)
def test_long_message_fits_and_says_what_was_cut(
    send: Send, url: str, key: str, limit_bytes: int, word: str
) -> None:
    text = send(url, "\n".join([f"Stack shop: {word * 300}"] * 20))[key]
    assert limit_bytes - 100 < len(json.dumps(text, ensure_ascii=False).encode()) <= limit_bytes
    assert re.search(r"The end was cut \(\d+ lines\)\. See .*swarmctl explain cluster", text)


def test_hint_counts_the_lines_that_are_not_whole(send: Send) -> None:
    assert "(2 lines)" in send(NTFY, f"whole\n{'x' * 5000}\nlost")["message"]


def test_short_message_is_unchanged(send: Send) -> None:
    body = "Node n_2: Run `ssh root@n2`.\nImage a@sha256:1 <none>"
    assert send(NTFY, body)["message"] == body


@pytest.mark.parametrize(
    "url", [DISCORD, f"{DISCORD}?format=markdown", MATTERMOST, SLACK, TELEGRAM, MATRIX]
)
def test_quoted_text_pings_nobody(send: Send, url: str) -> None:
    body = "@everyone x@HERE _@channel <!channel> <!subteam^S1> <@U123> <@&12> @room @ann"
    sent = json.dumps(send(url, body), ensure_ascii=False)
    assert "everyone" in sent
    assert not re.search(r"@[\w&\\]|<!", sent)


@pytest.mark.parametrize(("url", "key"), [(DISCORD, "content"), (MATTERMOST, "text")])
def test_markdown_stays_text(send: Send, url: str, key: str) -> None:
    text = send(url, "# [a](b) *c* \\`d` &commat;all")[key]
    assert text.endswith(r"\# \[a\](b) \*c\* \\\`d\` \&commat;all")


@pytest.mark.parametrize("url", [SLACK, TELEGRAM])
def test_html_stays_text(send: Send, url: str) -> None:
    assert "&lt;a href=x&gt;" in json.dumps(send(url, "<a href=x>"))
