"""The unix socket that users reach, in front of gRPC's own.

gRPC does not tell who is at the other end of a unix socket. So this takes the connections,
asks the kernel for the peer's uid, and passes the bytes on from a socket whose name says it;
that name is what gRPC shows as the call's peer. gRPC's socket is in a folder of this user's
alone: in the node's state folder, where a kill leaves nothing that a later start does not find.
"""

import asyncio
import os
import shutil
import socket
import struct
import tempfile
from contextlib import suppress
from pathlib import Path

from swarm.daemon.sockets.listener import Listener
from swarm.daemon.sockets.relay import Relay
from swarm.daemon.sockets.unix_path import PATH_BYTES_MAX, check_path, listen_at
from swarm.security.local_peer import peer_name

_LONGEST_NAME = peer_name(2**32 - 2, 10**9)


class LocalSocket:
    """Listens on `path`, 0660: `group` may use it, or whose group this process is in. `behind` is
    where gRPC is to listen: in `folder`, or in a temporary one where its name is too long for a
    socket."""

    def __init__(self, path: Path, folder: Path, group: str = "") -> None:
        self._path = path
        self._group = group
        self._folder = _empty_folder(folder)
        self.behind = self._folder / "grpc.sock"
        self._count = 0
        self._listener: Listener | None = None
        self._relays: set[Relay] = set()
        self._connecting: set[asyncio.Task[None]] = set()

    def check(self) -> None:
        """OSError, in words, when the path is another daemon's, or no socket's, or nobody is in
        the group because there is none."""
        check_path(self._path, self._group, advice="choose another with --socket")

    async def start(self) -> None:
        """OSError when the path can't be listened on."""
        self.check()
        self._listener = Listener(listen_at(self._path, self._group), self._on_accept)

    async def stop(self) -> None:
        if self._listener is not None:
            self._listener.close()
            self._path.unlink(missing_ok=True)
        for task in list(self._connecting):
            task.cancel()
        await asyncio.gather(*self._connecting, return_exceptions=True)
        for relay in list(self._relays):
            relay.close()
        shutil.rmtree(self._folder, ignore_errors=True)

    def _on_accept(self, user: socket.socket) -> None:
        task = asyncio.get_running_loop().create_task(self._serve_client(user))
        self._connecting.add(task)
        task.add_done_callback(self._connecting.discard)

    async def _serve_client(self, user: socket.socket) -> None:
        try:
            to_grpc = await self._connect_as(_peer_uid(user))
        except OSError:
            user.close()
            return
        except BaseException:
            user.close()
            raise
        relay = Relay(self._relays.discard)
        self._relays.add(relay)
        with suppress(OSError):
            await relay.join(user, to_grpc)

    async def _connect_as(self, uid: int) -> socket.socket:
        self._count += 1
        name = self._folder / peer_name(uid, self._count)
        connection = socket.socket(socket.AF_UNIX)
        try:
            connection.bind(str(name))
            connection.setblocking(False)
            await asyncio.get_running_loop().sock_connect(connection, str(self.behind))
        except BaseException:
            connection.close()
            raise
        finally:
            # The name stays with the connection; the file is of no use.
            name.unlink(missing_ok=True)
        return connection


def _empty_folder(folder: Path) -> Path:
    if len(os.fsencode(folder / _LONGEST_NAME)) > PATH_BYTES_MAX:
        return Path(tempfile.mkdtemp(prefix="swarmd-"))
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(mode=0o700, parents=True)
    return folder


def _peer_uid(connection: socket.socket) -> int:
    """Linux's SO_PEERCRED; elsewhere the socket's file rights alone say who may come."""
    if not hasattr(socket, "SO_PEERCRED"):
        return os.getuid()
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
    _, uid, _ = struct.unpack("3i", credentials)
    return int(uid)
