"""Sends one message with the library apprise, in a child process.

Importing apprise takes half a second and 26 MB, and its plugins block. The child reads the URL from
its standard input, so that the password in it appears in no process list.
"""

import asyncio
import io
import json
import logging
import re
import signal
import sys
from urllib.parse import unquote

from swarm.host.programs import kill_on_exit
from swarm.model.limits import HANG_TIMEOUT_S

_ANSWER_TIMEOUT_S = 20
_ERROR_LENGTH_MAX = 300
# Shorter parts of a URL are no secrets, and would match ordinary words.
_SECRET_LENGTH_MIN = 4
_UNKNOWN_URL = (
    "The library apprise doesn't understand this URL. For a plain webhook, replace https:// with "
    "jsons://, or http:// with json://. docs/how-to/monitor.md has more examples."
)


async def check_url(url: str) -> str:
    """Return why the URL is no channel, or "" if it is one. Nothing is sent."""
    return await send_message(url, "", "")


async def send_message(url: str, title: str, body: str, kind: str = "info") -> str:
    """Send a message, and return "" or an error that contains no part of the URL.

    `kind` is "info", "success", "warning" or "failure".
    """
    pipe, command = asyncio.subprocess.PIPE, (sys.executable, "-P", "-m", __name__)
    try:
        child = await asyncio.create_subprocess_exec(
            *command, stdin=pipe, stdout=pipe, stderr=asyncio.subprocess.DEVNULL
        )
    except OSError as error:
        return f"The sender can't start: {error.strerror}."
    try:
        async with kill_on_exit(child), asyncio.timeout(HANG_TIMEOUT_S):
            said, _ = await child.communicate(json.dumps([url, title, body, kind]).encode())
    except TimeoutError:
        return f"The sender didn't start within {HANG_TIMEOUT_S:g} s."
    if child.returncode == -signal.SIGALRM:
        return f"There was no answer within {_ANSWER_TIMEOUT_S} s."
    if child.returncode == 0:
        return ""
    return said.decode(errors="replace").strip() or "The library apprise gave no reason."


def hide_url(text: str, url: str) -> str:
    """Replace each part of the URL in the text, except for the scheme."""
    rest = url.partition("://")[2]
    parts = set(re.split(r"[/:@?&=#,]", rest))
    parts.update([unquote(part) for part in parts])
    for part in sorted(parts, key=len, reverse=True):
        if len(part) >= _SECRET_LENGTH_MIN:
            text = re.sub(re.escape(part), "***", text, flags=re.IGNORECASE)
    return text


class _BriefFormatter(logging.Formatter):
    """Names an exception without its traceback or its text, which can quote a password."""

    def format(self, record: logging.LogRecord) -> str:
        # apprise logs while it handles an exception, but doesn't add that to the record.
        text, error = record.getMessage(), sys.exception()
        return f"{text.rstrip('.')}: {type(error).__name__}." if error else text


def _main() -> int:
    import apprise

    from swarm.manager.alerts.message_text import prepare_body

    url, title, body, kind = json.load(sys.stdin)
    # A redirect turns a POST into a GET, which succeeds without the message.
    service = apprise.Apprise.instantiate(url, apprise.AppriseAsset(http_redirects=False))
    if service is None or not service.enabled:
        sys.stdout.write(_UNKNOWN_URL)
        return 1
    # apprise gives its reasons only to the log.
    warnings = io.StringIO()
    handler = logging.StreamHandler(warnings)
    handler.setFormatter(_BriefFormatter())
    logging.basicConfig(handlers=[handler], level=logging.WARNING)
    if not body:
        return 0
    body = prepare_body(service, title, body)
    if service.overflow_mode != apprise.OverflowMode.SPLIT:
        # The body fits. apprise must neither cut it again nor attach it, which ntfy may refuse.
        service.overflow_mode = apprise.OverflowMode.UPSTREAM
    channel = apprise.Apprise(service)
    # The time counts from here, because the imports can take longer on a slow machine.
    signal.alarm(_ANSWER_TIMEOUT_S)
    if channel.notify(body, title, kind, body_format=apprise.NotifyFormat.TEXT):
        return 0
    sys.stdout.write(hide_url(" ".join(warnings.getvalue().split()), url)[:_ERROR_LENGTH_MAX])
    return 1


if __name__ == "__main__":
    sys.exit(_main())
