"""Parses the addresses of managers and of SSH servers."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from swarm.client.errors import InvalidHostError

SYSTEM_SOCKET = "/var/run/swarm/swarmd.sock"
# The installer writes this file on each node. A laptop has only swarmctl.
SYSTEM_CONFIG = "/etc/swarm/swarmd.toml"
_DEFAULT_PORT = 2378
_SOCKET_PATH_BYTES_MAX = 107
TUNNEL_TARGET = f"127.0.0.1:{_DEFAULT_PORT}"
# ssh would take a leading "-" for an option, and may pass the user and the host to a shell.
_HOST = r"(\w[\w.-]*|\[[0-9a-fA-F:.]+\])"
_SSH_ADDRESS = rf"(?a)ssh://(?:(\w[\w.@+-]*)@)?{_HOST}(?::([0-9]{{1,5}}))?/?"


class SshAddress(NamedTuple):
    """A login on a machine. If `user` or `port` is empty, ssh's own settings choose it."""

    user: str
    host: str
    port: str

    def __str__(self) -> str:
        return f"ssh://{self.user and f'{self.user}@'}{self.host}{self.port and f':{self.port}'}"

    def to_arguments(self) -> list[str]:
        """Return the last options of an `ssh` command, and its destination."""
        options = [flag + value for flag, value in (("-l", self.user), ("-p", self.port)) if value]
        return [*options, "--", self.host.strip("[]")]


class Endpoint(NamedTuple):
    """A daemon's address. `name` is shown to users, and `target` is passed to gRPC.

    With `ssh`, a tunnel through that machine leads to `target`.
    """

    name: str
    target: str
    is_unix: bool
    ssh: SshAddress | None = None


def parse_endpoints(hosts: Sequence[str]) -> list[Endpoint]:
    """Parse comma-separated lists of unix://PATH, HOST:PORT and ssh://USER@HOST addresses.

    Raise InvalidHostError if an address has another form.
    """
    texts = [text.strip() for host in hosts for text in host.split(",")]
    return [_parse_endpoint(text) for text in texts if text]


def parse_ssh_address(text: str) -> SshAddress:
    """Parse ssh://[USER@]HOST[:PORT], or raise InvalidHostError."""
    if found := re.fullmatch(_SSH_ADDRESS, text):
        return SshAddress(*found.groups(""))
    shown = re.sub(r":[^/]*@", ":...@", text)  # It may have a password.
    raise InvalidHostError(f"invalid machine {shown!r}: write ssh://[USER@]HOST[:PORT]")


def default_endpoint(environment: Mapping[str, str]) -> Endpoint:
    """Return the system daemon's socket, or the per-user socket if it is the only one present."""
    sockets = [SYSTEM_SOCKET, *_user_sockets(environment)]
    socket = next((path for path in sockets if os.path.exists(path)), sockets[0])
    return _parse_endpoint(f"unix://{socket}")


def advise_on_system_socket() -> str:
    """Return the next step for a user who can't connect to the system daemon's socket."""
    if os.path.exists(SYSTEM_CONFIG):
        return "Start it with `systemctl start swarmd`, or choose another cluster with -H."
    return "Create a cluster with `swarmctl init ssh://root@HOST`, or choose one with -H."


def user_config_dir(environment: Mapping[str, str]) -> Path:
    """Return ~/.swarm, which holds the user's contexts."""
    return Path(environment.get("HOME") or "/", ".swarm")


def _user_sockets(environment: Mapping[str, str]) -> list[str]:
    runtime_dir = environment.get("XDG_RUNTIME_DIR")
    if runtime_dir:
        return [f"{runtime_dir}/swarm/swarmd.sock"]
    if os.geteuid() == 0:
        return []
    data = environment.get("XDG_DATA_HOME") or Path.home() / ".local/share"
    return [f"{data}/swarm/swarmd.sock"]


def _parse_endpoint(text: str) -> Endpoint:
    scheme, separator, rest = text.partition("://")
    if not separator:
        scheme, rest = ("unix", text) if text.startswith("/") else ("tcp", text)
    if scheme == "unix" and rest:
        path = os.path.abspath(rest)
        if len(os.fsencode(path)) > _SOCKET_PATH_BYTES_MAX:
            raise InvalidHostError(
                f'invalid host "{text}": the path of a unix socket can have at most '
                f"{_SOCKET_PATH_BYTES_MAX} bytes"
            )
        return Endpoint(f"unix://{path}", f"unix:{path}", is_unix=True)
    if scheme == "ssh":
        login, _, target = rest.partition("/")
        address = parse_ssh_address(f"ssh://{login}")
        if re.fullmatch(rf"({_HOST}:[0-9]+)?", target):
            return Endpoint(text, target or TUNNEL_TARGET, is_unix=False, ssh=address)
    if scheme == "tcp" and rest:
        address = rest.rstrip("/")
        host, colon, port = address.rpartition(":")
        if not colon or address.endswith("]"):
            host, port = address, str(_DEFAULT_PORT)
        if host and port.isdecimal() and 0 < int(port) < 65536:
            return Endpoint(f"{host}:{port}", f"{host}:{port}", is_unix=False)
    raise InvalidHostError(
        f'invalid host "{text}": write unix://PATH, HOST:PORT or ssh://USER@HOST'
    )
