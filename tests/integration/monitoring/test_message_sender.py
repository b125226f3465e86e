"""The real sender, against a webhook on loopback."""

import asyncio

from swarm.manager.alerts.sender import send_message
from tests.support.loopback.webhook import Webhook, serve_webhook


def send(webhook: Webhook, body: str = "hello", query: str = "") -> str:
    return asyncio.run(send_message(f"json://127.0.0.1:{webhook.server_port}/{query}", "hi", body))


def test_redirect_is_no_delivery() -> None:
    with serve_webhook() as webhook:
        webhook.status = 302
        assert "error=302" in send(webhook)


def test_long_message_is_cut_to_the_receivers_limit() -> None:
    with serve_webhook() as webhook:
        assert not send(webhook, "x" * 40_000)
        assert 30_000 < len(webhook.messages[0]) <= 32_768


def test_exception_of_a_plugin_is_only_named() -> None:
    with serve_webhook() as webhook:
        assert send(webhook, query="?+X-Key=%E2%82%AC").endswith(": UnicodeEncodeError.")
