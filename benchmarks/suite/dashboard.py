"""Call the dashboard's server as its page does. The browser's own work isn't included."""

from __future__ import annotations

import asyncio
import itertools
import os
import re
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import aiohttp

from tests.support.dashboard.server import Dashboard, run_dashboard


class Tab:
    def __init__(self, runner: asyncio.Runner, http: aiohttp.ClientSession, url: str) -> None:
        self._run, self._http, self._url, self._ids = runner.run, http, url, itertools.count()
        self._socket = self._run(self._connect())

    def reload(self) -> None:
        """Connect again. Nothing answers the server's pings between calls, so it hangs up."""
        old, self._socket = self._socket, self._run(self._connect())
        self._run(old.close())

    async def _connect(self) -> aiohttp.ClientWebSocketResponse:
        return await self._http.ws_connect(self._url, max_msg_size=0)

    def call(self, method: str, **request: object) -> Iterator[Any]:
        """Yield a call's results. The call is cancelled if they aren't read to the end."""
        call_id = next(self._ids)
        self._send(id=call_id, call=method, request=request)
        try:
            while "end" not in (reply := self._receive(call_id)):
                if "error" in reply:
                    raise RuntimeError(f"{method}: {reply['error']}")
                self._send(id=call_id, handled=1)
                yield reply["item"]
        finally:
            self._send(id=call_id, cancel=True)

    def _send(self, **message: object) -> None:
        self._run(self._socket.send_json(message))

    def _receive(self, call_id: int) -> dict[str, Any]:
        while (reply := self._run(self._socket.receive_json())).get("id") != call_id:
            pass
        return reply


async def _log_in(dashboard: Dashboard) -> tuple[aiohttp.ClientSession, str]:
    """Return the session, and the address of its WebSocket."""
    http = aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True))
    async with http.get(dashboard.link) as page:
        (key,) = re.findall(r"#key=([\w-]+)", await page.text())
    return http, f"{dashboard.url}/socket?key={key}"


@contextmanager
def open_tab(socket: Path) -> Generator[Tab]:
    """Run `swarmctl ui` for the manager with this socket, and log in."""
    environment = os.environ | {"SWARM_HOST": f"unix://{socket}"}
    with run_dashboard(environment) as dashboard, asyncio.Runner() as runner:
        http, url = runner.run(_log_in(dashboard))
        try:
            yield Tab(runner, http, url)
        finally:
            runner.run(http.close())
