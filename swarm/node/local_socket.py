"""A proxy in front of gRPC's unix socket that identifies the calling user.

gRPC doesn't expose the credentials of a unix peer, but it does expose the peer's socket name. The
proxy asks the kernel for the caller's uid and forwards the connection from a socket whose name
contains that uid. gRPC's socket is in a private part of the state folder, where the next start can
clean up after a crash.
"""

import asyncio
import os
import shutil
import socket
import struct
import tempfile
from pathlib import Path

from swarm.host.background import Background
from swarm.host.sockets.listener import Listener
from swarm.host.sockets.relay import Relay
from swarm.host.sockets.unix_path import PATH_BYTES_MAX, check_path, listen_at
from swarm.security.roles import local_peer, peer_name

_LONGEST_NAME = peer_name(2**32 - 2, 10**9)


class LocalSocket:
    """Accepts connections on a unix socket and proxies them to the gRPC server.

    The socket is created at `path` with mode 0660 and belongs to `group`. The gRPC server must
    listen on a second socket, `self.behind`. That socket is normally in `folder`, but a temporary
    folder is used if the path would be too long.
    """

    def __init__(self, path: Path, folder: Path, group: str = "") -> None:
        self._path = path
        self._group = group
        self._folder = _empty_folder(folder)
        self.behind = self._folder / "grpc.sock"
        self._count = 0
        self._known_uids: set[int] = set()
        self._listener: Listener | None = None
        self._serving = Background()

    def check(self) -> None:
        """Raise OSError if the socket path is unusable or the group doesn't exist."""
        check_path(self._path, self._group, advice="choose another with --socket")

    async def start(self) -> None:
        """Start listening. Raise OSError if the socket can't be created."""
        self.check()
        self._listener = Listener(listen_at(self._path, self._group), self._on_accept)

    async def stop(self) -> None:
        if self._listener is not None:
            self._listener.close()
            self._path.unlink(missing_ok=True)
        await self._serving.cancel()
        shutil.rmtree(self._folder, ignore_errors=True)

    def _on_accept(self, user: socket.socket) -> None:
        self._serving.spawn(self._serve_client(user))

    async def _serve_client(self, user: socket.socket) -> None:
        try:
            uid = _peer_uid(user)
            if uid not in self._known_uids:
                # The user's name may come from a slow directory server, so cache it in a thread.
                await asyncio.to_thread(local_peer, uid)
                self._known_uids.add(uid)
            to_grpc = await self._connect_as(uid)
        except OSError:
            user.close()
            return
        except BaseException:
            user.close()
            raise
        await Relay().run(user, to_grpc)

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
            # The connection keeps its socket name after the file is removed.
            name.unlink(missing_ok=True)
        return connection


def _empty_folder(folder: Path) -> Path:
    if len(os.fsencode(folder / _LONGEST_NAME)) > PATH_BYTES_MAX:
        return Path(tempfile.mkdtemp(prefix="swarmd-"))
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(mode=0o700, parents=True)
    return folder


def _peer_uid(connection: socket.socket) -> int:
    """Return the uid of the connected user."""
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
    _, uid, _ = struct.unpack("3i", credentials)
    return int(uid)
