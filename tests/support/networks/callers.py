"""Send requests from inside a task or a machine, without starting a process there."""

from __future__ import annotations

import re
import socket
import subprocess
import sys
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import dns.message
import dns.rcode

from tests.support.linux.namespaces import enter_network

TIMEOUT_S = 10.0
QUERY_TIMEOUT_S = 5.0  # This is glibc's default.
NAME_SERVER = Path(__file__).with_name("name_server.py")
REQUEST = b"GET /confidential HTTP/1.1\r\n\r\n"


class Answer(NamedTuple):
    task_id: str
    # The address from which the task saw the request come.
    client: str


class LookupFailedError(OSError):
    """A DNS server returned an error. The message is its code, such as NXDOMAIN."""


def send_request(connection: socket.socket) -> Answer:
    """Send one request to the test server over a connected TCP or UDP socket."""
    connection.sendall(REQUEST)
    response = connection.recv(4096).decode()
    if not response:
        raise ConnectionError("the connection was closed without an answer")
    return Answer(*response.splitlines()[-1].split())


@dataclass(frozen=True)
class Caller:
    """A client with the network and the DNS settings of a process, given by its folder in /proc."""

    process: Path

    def entered(self) -> AbstractContextManager[None]:
        """Move this thread into the process's network namespace for a block."""
        return enter_network(self.process)

    def run(self, command: str) -> str:
        """Run a shell command of the real machine in the process's network namespace."""
        with self.entered():
            done = subprocess.run(command, shell=True, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    @contextmanager
    def connect(
        self, host: str, port: int = 80, *, udp: bool = False, timeout_s: float = TIMEOUT_S
    ) -> Generator[socket.socket]:
        address = host if host[0].isdigit() else self.resolve(host, max(timeout_s, TIMEOUT_S))[0]
        with self.entered():
            connection = socket.socket(type=socket.SOCK_DGRAM if udp else socket.SOCK_STREAM)
        with connection:
            connection.settimeout(timeout_s)
            connection.connect((address, port))
            yield connection

    def ask(
        self, host: str, port: int = 80, *, udp: bool = False, timeout_s: float = TIMEOUT_S
    ) -> Answer:
        """Send one request from a new port. Raise OSError if it isn't answered."""
        with self.connect(host, port, udp=udp, timeout_s=timeout_s) as connection:
            return send_request(connection)

    def try_asking(self, host: str, port: int = 80, *, udp: bool = False) -> Answer | None:
        """Return the answer to one request, or None if there is none within half a second.

        A busy machine can take longer, so use this only if you expect no answer.
        """
        try:
            return self.ask(host, port, udp=udp, timeout_s=0.5)
        except OSError:
            return None

    def resolve(self, name: str, timeout_s: float = TIMEOUT_S) -> list[str]:
        """Return the name's addresses. Like glibc, ask again if the server is silent or fails."""
        settings = (self.process / "root/etc/resolv.conf").read_text()
        server = re.findall(r"^nameserver (\S+)", settings, re.MULTILINE)[0]

        def query() -> dns.message.Message:
            with self.connect(server, 53, udp=True, timeout_s=QUERY_TIMEOUT_S) as connection:
                connection.send(dns.message.make_query(name, "A").to_wire())
                return dns.message.from_wire(connection.recv(4096))

        for _ in range(int(timeout_s / QUERY_TIMEOUT_S) - 1):
            with suppress(TimeoutError, ConnectionRefusedError):
                # Docker's resolver can turn the silence of a restarting server into SERVFAIL.
                if (response := query()).rcode() != dns.rcode.SERVFAIL:
                    break
        else:
            response = query()
        if not response.answer:
            raise LookupFailedError(dns.rcode.to_text(response.rcode()))
        return [str(record) for record in response.answer[0]]

    def try_resolving(self, name: str) -> list[str]:
        """Return the name's addresses, or none if the server returns an error."""
        try:
            return self.resolve(name)
        except LookupFailedError:
            return []

    @contextmanager
    def serving_name(self, name: str, address: str) -> Generator[None]:
        """Run a DNS server that knows one name in the process's network namespace."""
        with self.entered():
            server = subprocess.Popen([sys.executable, NAME_SERVER, name, address])
        with server:
            try:
                yield
            finally:
                server.kill()

    def echo(self, host: str, port: int, data: bytes) -> bytes:
        """Send data to the test server's echo port, and return all that comes back."""
        with (
            self.connect(host, port, timeout_s=3 * TIMEOUT_S) as connection,
            ThreadPoolExecutor(1) as pool,
            connection.makefile("rb") as reader,
        ):
            pool.submit(connection.sendall, data)
            return reader.read(len(data))
