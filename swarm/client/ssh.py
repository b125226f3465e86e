"""Runs scripts on other machines, with the system's `ssh`.

That program knows the user's keys, jump hosts and known hosts. A process has one connection to
each machine, which all its scripts share. See ControlMaster in ssh_config(5).
"""

from __future__ import annotations

import atexit
import math
import os
import pwd
import re
import shutil
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from threading import RLock, Thread
from typing import TypedDict

from swarm.client.endpoints import SshAddress
from swarm.client.errors import SwarmError, UnusableEndpointError
from swarm.model.quoting import join_words
from swarm.model.text import blank_unprintable

# HOME and TMPDIR may be too long for the path of a socket.
SOCKETS_ROOT = Path("/tmp")  # noqa: S108 - we use only private folders in it
_OUTPUT_BYTES_MAX = 4 << 20
_LINE_BYTES_MAX = 16 << 10  # a user's token must fit
_LINES_SHOWN = 15
_PROXY_LOGIN_S = 25  # ConnectTimeout also runs while the user answers a jump host's questions
RETRY_PAUSE_S = 10.0  # servers ban a client whose logins keep failing
_EXIT_WAIT_S = 1.0
# This line separates a script's output from banners, and from the greetings of a login shell.
_MARK = f"swarm-{os.urandom(8).hex()}"
_PROXY = re.compile(rb"^proxy(jump|command) ", re.MULTILINE)
_MASTER_OPTIONS = (
    "ControlMaster=yes",
    "ControlPersist=no",
    "ClearAllForwardings=yes",
    "ForwardAgent=no",
    "ForwardX11=no",
    "RemoteCommand=none",
    "RequestTTY=no",
    "ServerAliveCountMax=6",
    "ServerAliveInterval=5",
    "StreamLocalBindUnlink=yes",
)
# Some commands still talk to the managers after Ctrl-C, such as `compose up`.
_IGNORING_CTRL_C = ("sh", "-c", 'trap "" INT; exec "$@"', "sh")
_AS_ROOT = ("sh", "-c", '[ "$(id -u)" = 0 ] || set -- sudo -n "$@"; exec "$@"', "sh")
# If the connection breaks, the second `cat` takes the output. So a script never stops halfway.
_WRAPPER = f"""echo; echo {_MARK}
{{ sh -ec "$1"; code=$?; echo; echo {_MARK} $code; }} 2>&1 | {{ cat; cat >/dev/null; }}"""
# If a script doesn't start, the first of these words in the output chooses the error.
_PROBLEM_BY_WORDS = {
    "Session open refused": "The SSH server refuses a session. Set its MaxSessions to 3 or more.",
    "have a tty": "Can't become root. Log in as root, or remove sudo's setting requiretty.",
    "Undefined variable": "The login shell isn't supported. Use a login with bash, zsh or fish.",
    "sudo": "Can't become root. Log in as root, or allow sudo without a password.",
    "": "Can't run a command.",
}

_connection_by_address: dict[SshAddress, SshConnection] = {}


class ScriptError(SwarmError):
    """A script has ended with an error. `lines` is its output."""

    def __init__(self, lines: list[str]) -> None:
        super().__init__(quote_output("A command has failed.", lines))
        self.lines = lines


def get_connection(address: SshAddress) -> SshConnection:
    """Return this process's connection to a machine, which may not be open yet."""
    return _connection_by_address.setdefault(address, SshConnection(address))


@atexit.register
def close_connections() -> None:
    while _connection_by_address:
        _connection_by_address.popitem()[1].close()


class SshConnection:
    """A thread-safe connection to one machine. It ends with this process, even after SIGKILL."""

    def __init__(self, address: SshAddress) -> None:
        self.address = address
        self._lock = RLock()
        self._folder: Path | None = None
        self._cleanup = ExitStack()
        self._master: _Program | None = None
        self._failure, self._retry_at = "", 0.0

    def open(self, timeout_s: int) -> None:
        """Log in, unless the connection is open. `ssh` may ask questions on the terminal.

        The user's own ConnectTimeout overrides `timeout_s`. Failures raise UnusableEndpointError.
        """
        with self._lock:
            if self._master is not None and self._master.is_running():
                return
            if time.monotonic() < self._retry_at:
                raise UnusableEndpointError(self._failure)
            master = self._start_master(timeout_s)
            if not master.skip_to(_MARK):
                master.close()
                self._failure = quote_output(f"Can't log in to {self.address}.", master.last_lines)
                self._retry_at = time.monotonic() + RETRY_PAUSE_S
                raise UnusableEndpointError(self._failure)
            master.read_in_background()

    def _start_master(self, timeout_s: int) -> _Program:
        settings = read_settings(self.address)
        if self._master is not None:
            self._master.close()
        self._folder = self._folder or self._cleanup.enter_context(private_folder())
        (self._folder / "control").unlink(missing_ok=True)
        options = ["-oLogLevel=INFO", *choose_options(settings, timeout_s)]
        ssh = ("ssh", "-S", f"{self._folder}/control", *options, *self.address.to_arguments())
        # A proxy that ignored Ctrl-C would keep asking for its password after we have ended.
        prefix = () if _PROXY.search(settings) else _IGNORING_CTRL_C
        # `cat` ends when this process no longer holds its stdin.
        self._master = _Program(*prefix, *ssh, f"echo; echo {_MARK}; exec cat")
        return self._master

    def close(self) -> None:
        self._failure, self._retry_at = "The connection was closed.", math.inf
        if self._master is not None:
            self._master.close()
        self._cleanup.close()

    def run(self, script: str, stdin: bytes, report: Callable[[str], None]) -> list[str]:
        """Run a shell script as root, and return the lines of its stdout and stderr.

        `report` gets each line when it arrives. Other users of both machines can see the script, so
        pass secrets in `stdin`. Raise ScriptError, or SwarmError if the outcome is unknown.
        """
        with self._start_script(script) as program:
            Thread(target=program.write_and_close, args=(stdin,), daemon=True).start()
            lines: list[str] = []
            for line in program.lines:
                if line == f"{_MARK} 0":
                    return lines
                if line.startswith(_MARK):
                    raise ScriptError(lines)
                lines.append(line)
                report(line)
        raise SwarmError("The SSH connection broke. The machine finishes its step by itself.")

    @contextmanager
    def hold(self, script: str) -> Generator[None]:
        """Keep a script running as root. It must print "ready", and end when its stdin does."""
        with self._start_script(script) as program:
            if not program.skip_to("ready"):
                raise ScriptError(list(program.last_lines))
            yield
            program.write_and_close(b"")
            program.skip_to(f"{_MARK} 0")

    @contextmanager
    def _start_script(self, script: str) -> Generator[_Program]:
        command = join_words([*_AS_ROOT, "sh", "-c", _WRAPPER, "sh", script])
        assert self._folder is not None
        program = _Program(*through_master(self._folder, self.address), command)
        try:
            if not program.skip_to(_MARK):
                said = " ".join(program.last_lines)
                problem = next(text for words, text in _PROBLEM_BY_WORDS.items() if words in said)
                raise SwarmError(quote_output(problem, program.last_lines))
            yield program
        finally:
            program.close()


class _Program:
    """A running `ssh`. `lines` yields its output, without control characters and empty lines."""

    def __init__(self, *words: str) -> None:
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT)
        self._reader: Thread | None = None
        self.last_lines = deque[str](maxlen=_LINES_SHOWN)
        self.lines = self._read_lines()

    def _read_lines(self) -> Iterator[str]:
        assert self._process.stdout is not None
        size = 0
        while data := self._process.stdout.readline(_LINE_BYTES_MAX):
            size += len(data)
            if size > _OUTPUT_BYTES_MAX:
                self._process.terminate()
                raise SwarmError(f"The machine has printed over {_OUTPUT_BYTES_MAX >> 20} MiB.")
            if line := blank_unprintable(data.decode(errors="replace")).rstrip():
                self.last_lines.append(line)
                yield line

    def skip_to(self, line: str) -> bool:
        """Read up to this line. Return False if the output ends first."""
        return line in self.lines

    def read_in_background(self) -> None:
        def read() -> None:
            # `close` may close the stream, which raises ValueError.
            with suppress(SwarmError, ValueError):
                deque(self.lines, maxlen=0)

        self._reader = Thread(target=read, daemon=True)
        self._reader.start()

    def write_and_close(self, data: bytes) -> None:
        assert self._process.stdin is not None
        with suppress(OSError, ValueError), self._process.stdin as stdin:
            stdin.write(data)

    def is_running(self) -> bool:
        return self._process.poll() is None

    def close(self) -> None:
        assert self._process.stdout is not None
        self._process.terminate()
        self._process.wait()
        self.write_and_close(b"")
        if self._reader is not None:
            # The output ends when a jump host's ssh has ended too.
            self._reader.join(_EXIT_WAIT_S)
        if self._reader is None or not self._reader.is_alive():
            self._process.stdout.close()


class Login(TypedDict, total=False):
    """The arguments with which `subprocess` runs a program as another user."""

    user: int
    group: int
    extra_groups: list[int]


def find_own_login() -> Login:
    """Return the arguments that run ssh as the person who has typed the command.

    Under `sudo --preserve-env=HOME`, the context is that person's, and root lacks their SSH keys.
    """
    with suppress(KeyError, ValueError):
        user = pwd.getpwuid(int(os.environ["SUDO_UID"]))
        if os.geteuid() == 0 and user.pw_dir == os.environ["HOME"]:
            groups = os.getgrouplist(user.pw_name, user.pw_gid)
            return {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": groups}
    return {}


def read_settings(address: SshAddress, login: Login | None = None) -> bytes:
    """Return the user's settings of ssh for this machine. Raise UnusableEndpointError."""
    if shutil.which("ssh") is None:
        raise UnusableEndpointError(f"{address} needs the program ssh. Install OpenSSH.")
    command = ["ssh", "-G", *address.to_arguments()]
    return subprocess.run(command, capture_output=True, check=False, **(login or {})).stdout


def choose_options(settings: bytes, timeout_s: int) -> list[str]:
    """Return the options of a master. The user's own ConnectTimeout overrides `timeout_s`."""
    if _PROXY.search(settings) and os.isatty(2):
        timeout_s = max(timeout_s, _PROXY_LOGIN_S)
    timeout = [f"ConnectTimeout={timeout_s}"] if b"connecttimeout none" in settings else []
    # Without its command, a master would never end. Older versions of ssh lack this option.
    session = ["SessionType=default"] if b"sessiontype none" in settings else []
    return [f"-o{option}" for option in (*_MASTER_OPTIONS, *timeout, *session)]


def through_master(folder: Path, address: SshAddress, *options: str) -> list[str]:
    """Return an `ssh` command that uses the control socket in this folder."""
    # If the master is gone, the failing proxy keeps ssh from making a connection of its own.
    alone = ("-F", os.devnull, "-oProxyCommand=false")
    return ["ssh", *alone, "-S", f"{folder}/control", *options, "--", address.host]


@contextmanager
def private_folder() -> Generator[Path]:
    """Yield a new folder for sockets. It is removed afterwards, even after SIGKILL."""
    folder = tempfile.mkdtemp(prefix="swarm-ssh-", dir=SOCKETS_ROOT)
    # If a signal ends this process, the pipe closes.
    cleaner = subprocess.Popen(
        ["sh", "-c", 'read -r line; rm -rf "$1"', "sh", folder],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        yield Path(folder)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        cleaner.kill()
        cleaner.communicate()


def quote_output(problem: str, lines: Iterable[str]) -> str:
    shown = [line for line in lines if not line.startswith(_MARK)][-_LINES_SHOWN:]
    return "\n    ".join([problem, *shown])
