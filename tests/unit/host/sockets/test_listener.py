"""Test closing a listener while the process is out of file descriptors."""

from __future__ import annotations

import asyncio
import errno
import socket
from typing import Any

import pytest

from swarm.host.sockets import listener
from swarm.host.sockets.listener import Listener, bind


class Exhausted(socket.socket):
    def accept(self) -> Any:
        raise OSError(errno.EMFILE, "Too many open files")


async def test_a_closed_listener_does_not_listen_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "PAUSE_S", 0)
    complaints: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, what: complaints.append(what))
    bound = bind("127.0.0.1", 0)
    Listener(Exhausted(fileno=bound.detach()), lambda _: None).close()
    for _ in range(3):  # Give the event loop a few turns to report an error.
        await asyncio.sleep(0)
    assert complaints == []
