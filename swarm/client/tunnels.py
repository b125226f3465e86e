"""Keeps an SSH tunnel to a manager for ten minutes, so that the next commands need no login.

A tunnel is a unix socket that leads to the manager's port, where a caller still needs a token. Its
`ssh` runs in the background, writes only to a log file, and ends by itself.
"""

from __future__ import annotations

import fcntl
import hashlib
import math
import os
import stat
import subprocess
import tempfile
import time
from contextlib import suppress
from functools import cache, cached_property
from pathlib import Path
from threading import Lock

from swarm.client import ssh
from swarm.client.endpoints import SshAddress
from swarm.client.errors import UnusableEndpointError
from swarm.model.quoting import quote_word
from swarm.model.text import blank_unprintable

_LIFETIME_S = 600
_CONNECT_S = 5  # the next manager is tried after this time
_HASTY_CONNECT_S = 1  # two round trips fit into this time on most links


@cache
def get_tunnel(address: SshAddress, target: str) -> Tunnel:
    return Tunnel(address, target)


class Tunnel:
    """A thread-safe tunnel to `target`, which is a HOST:PORT as the machine sees it."""

    def __init__(self, address: SshAddress, target: str) -> None:
        self._address, self._target = address, target
        self._login = ssh.find_own_login()
        self._uid = self._login.get("user", os.geteuid())
        self._lock = Lock()
        self._is_adopted = self._is_discarded = False
        # True if an earlier command has opened the tunnel. The network may have changed since.
        self.is_inherited = False
        self._failure, self._retry_at = "", 0.0

    @cached_property
    def _settings(self) -> bytes:
        return ssh.read_settings(self._address, self._login)

    @cached_property
    def _socket(self) -> Path:
        # If ~/.ssh/config leads a name to another machine or user, the old tunnel isn't found.
        name = hashlib.sha256(self._settings + self._target.encode()).hexdigest()[:32]
        return _provide_folder(self._uid) / name

    @property
    def _log(self) -> Path:
        return self._socket.with_suffix(".log")

    def open(self, *, is_hasty: bool = False) -> str:
        """Return the socket's path, which never changes. Log in if the tunnel isn't running.

        `ssh` may ask questions on the terminal. With `is_hasty`, it gives a silent machine only a
        second. Failures raise UnusableEndpointError.
        """
        with self._lock:
            if self._is_running() and not self._is_discarded:
                self.is_inherited |= not self._is_adopted
            elif time.monotonic() < self._retry_at:
                self._retry_at = min(self._retry_at, time.monotonic() + ssh.RETRY_PAUSE_S)
                raise UnusableEndpointError(self._failure)
            else:
                self._log_in(is_hasty)
            self._is_adopted = True
            return str(self._socket)

    def discard(self) -> None:
        """Make the next use log in again. Commands that are connected keep their tunnel."""
        self._is_discarded = True

    def explain_refusal(self) -> str:
        """Return why the machine has refused to forward the last connection, or ""."""
        with suppress(OSError, UnusableEndpointError):
            # The very last connection may still be waiting for its answer.
            said = "".join(self._log.read_text(errors="replace").split(" forwarding to ")[-2:])
            if "administratively prohibited" in said:
                return (
                    f"The SSH server of {self._address.host} forbids tunnels. Set "
                    "`AllowTcpForwarding local` in its sshd_config, and check the options of your "
                    "key."
                )
            if "connect failed" in said:
                return (
                    "Check that swarmd runs there as an unlocked manager. If it can't start, "
                    f"repair it with `swarmctl cluster upgrade {quote_word(str(self._address))}`."
                )
        return ""

    def _is_running(self) -> bool:
        try:
            # An older tunnel only serves the commands that hold it open, or the laptop has slept.
            if self._is_adopted or time.time() - self._socket.stat().st_mtime < _LIFETIME_S:
                with self._log.open("rb") as log:
                    fcntl.flock(log, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False

    def _log_in(self, is_hasty: bool) -> None:
        timeout_s = _HASTY_CONNECT_S if is_hasty else _CONNECT_S
        options = ssh.choose_options(self._settings, timeout_s)
        with ssh.private_folder() as folder, (folder / "log").open("ab") as log:
            os.chown(folder, self._uid, -1)
            # ssh inherits this lock with its stderr, and so holds it for as long as it runs.
            fcntl.flock(log, fcntl.LOCK_EX)
            # With -f, ssh leaves the terminal after the login. Only with -v does it keep stderr.
            login = ["ssh", "-fv", "-S", f"{folder}/control", *options]
            login += [*self._address.to_arguments(), f"sleep {_LIFETIME_S}"]
            # The login drops the user's own forwardings, and would drop this one too. So it is
            # added through a control socket. That socket offers a shell, and ends with the folder.
            forward = ("-O", "forward", "-L", f"{self._socket}:{self._target}")
            for command in (login, ssh.through_master(folder, self._address, *forward)):
                null = subprocess.DEVNULL
                if subprocess.call(command, stdin=null, stdout=null, stderr=log, **self._login):
                    is_cut_short = is_hasty and f"-oConnectTimeout={timeout_s}" in options
                    raise self._record_failure(folder / "log", is_hasty, is_cut_short)
            (folder / "log").replace(self._log)
        self.is_inherited = self._is_discarded = False

    def _record_failure(self, log: Path, is_hasty: bool, is_cut_short: bool) -> Exception:
        lines = map(blank_unprintable, log.read_text(errors="replace").splitlines())
        said = [
            line for line in lines if line.strip() and not line.startswith(("debug", "OpenSSH"))
        ]
        self._failure = ssh.quote_output(f"Can't log in to {self._address}.", said)
        if not (is_cut_short and "timed out" in self._failure):
            # A hasty attempt's caller shows no error, so the next caller gets it.
            self._retry_at = math.inf if is_hasty else time.monotonic() + ssh.RETRY_PAUSE_S
        return UnusableEndpointError(self._failure)


def _provide_folder(uid: int) -> Path:
    """Return a user's folder for tunnels. If somebody else has its name, return a new one."""
    folder = ssh.SOCKETS_ROOT / f"swarm-tunnels-{uid}"
    with suppress(FileExistsError):
        folder.mkdir(0o700)
        os.chown(folder, uid, -1)
    found = folder.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != uid or found.st_mode & 0o077:
        folder = Path(tempfile.mkdtemp(prefix=f"{folder.name}-", dir=folder.parent))
        os.chown(folder, uid, -1)
    return folder
