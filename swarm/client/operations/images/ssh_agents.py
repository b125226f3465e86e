"""Answer a build's requests to sign with SSH keys. The keys never leave this machine."""

from __future__ import annotations

import os
import socket
import subprocess
import tempfile
from collections.abc import Generator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import PIPE

from swarm.client import SwarmError
from swarm.host import regular_file
from swarm.model.limits import SSH_AGENT_MESSAGE_BYTES_MAX

# These requests list the keys and sign. Others would let a build add or remove keys, or load a
# library (CVE-2023-38408). Source: draft-ietf-sshm-ssh-agent, "Message numbers".
_ALLOWED_REQUESTS = (b"\x0b", b"\x0d")
_FAILURE = b"\x05"
# The shell prints a line when the agent listens. It ends the agent at the end of its input, which
# also comes if we are killed.
_KEEP_AGENT = 'echo; read -r _; kill "$SSH_AGENT_PID"'


@contextmanager
def open_agent(name: str, paths: Sequence[str]) -> Generator[str]:
    """Yield the socket of an agent for the `ssh` entry `name`, or raise SwarmError.

    `paths` are key files, or one agent's socket. Without any, the user's own agent is used.
    """
    given = paths or [os.environ.get("SSH_AUTH_SOCK", "")]
    if len(given) == 1 and Path(given[0]).is_socket():
        yield given[0]
        return
    if not paths:
        raise SwarmError(
            f"The ssh entry {name} needs an SSH agent, but SSH_AUTH_SOCK names none. Start "
            f"ssh-agent and run ssh-add, or name a key file with {name}=PATH."
        )
    # A socket's path must be short, and TMPDIR may be long.
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        path = f"{folder}/agent"
        command = ["ssh-agent", "-a", path, "sh", "-c", _KEEP_AGENT]
        try:
            agent = subprocess.Popen(command, stdin=PIPE, stdout=PIPE)
        except FileNotFoundError:
            raise SwarmError("A build with a key file needs ssh-agent. Install OpenSSH.") from None
        with agent:
            assert agent.stdout is not None
            agent.stdout.readline()
            for key in paths:
                _add_key(path, key)
            yield path


def _add_key(agent: str, path: str) -> None:
    try:
        # Given a path, ssh-add would refuse a key that others can read, as in many CI jobs.
        done = subprocess.run(
            ["ssh-add", "-q", "-"],
            input=regular_file.read(path) + b"\n",
            env=os.environ | {"SSH_AUTH_SOCK": agent},
            capture_output=True,
            check=False,
        )
    except OSError as error:
        raise SwarmError(f"The SSH key {path} can't be read: {error.strerror}.") from None
    if done.returncode:
        raise SwarmError(
            f"{path} is no private key, or needs a passphrase. Add such a key to your agent with "
            "ssh-add, and leave out the path."
        )


def ask_agent(agent: str, request: bytes) -> bytes:
    """Return the reply of the agent at this socket. Messages here lack their length prefix."""
    if request[:1] in _ALLOWED_REQUESTS:
        with suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
            connection.connect(agent)
            connection.sendall(len(request).to_bytes(4) + request)
            with connection.makefile("rb") as replies:
                size_bytes = int.from_bytes(replies.read(4))
                if 0 < size_bytes <= SSH_AGENT_MESSAGE_BYTES_MAX:
                    return replies.read(size_bytes)
    return _FAILURE
