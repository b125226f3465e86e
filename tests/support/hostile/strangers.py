"""What a stranger can do to a listening socket. A hostile container also runs this file.

It imports only the standard library. No function here fails because the server hangs up.
"""

import gzip
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import suppress

Address = str | tuple[str, int]

_GET = b"GET /info HTTP/1.1\r\nHost: localhost\r\n"
_POST = b"POST /configs/create HTTP/1.1\r\nHost: localhost\r\n"
_HTTP2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_BOMB = gzip.compress(bytes(16 << 20))
_TARGETS = (
    b"*", b"//", b"http://[", b"http://a:b/", b"http://a:99999/", b"http:///", b"http://\xff/",
    b"/%00", b"/%ff?%ff=%ff", b"/\xff", b"/../../etc/passwd", b"/static/%00", b"/static/\xff",
    b"/static/" + b"a" * 5000, b"/login?code=%C3%A9", b"/socket?key=%ff", b"/v2/%ff/tags/list",
    b"/v" + b"9" * 5000 + b".0/info", b"/events?since=1e999", b"/events?filters=%5B",
    b"/tasks?filters=%7B%22a%22:1%7D", b"/containers/%00/json", b"/containers/json?limit=x",
)  # fmt: skip
_HEADERS = (
    b"Host: [", b"Host: \xff:x", b"Origin: http://[", b"Cookie: \xff=;;=\"", b"Expect: \xff",
    b"Authorization: Basic \xff", b"Authorization: Basic /w==", b"Content-Length: -1",
    b"Range: bytes=9-1", b"If-Modified-Since: 99999999999999999999", b"If-None-Match: \xff",
    b"Accept-Encoding: \xff", b"Upgrade: websocket\r\nConnection: upgrade", b"Expect: 100-continue",
)  # fmt: skip
# Port scanners send the first of these. The others are HTTP that is slightly wrong.
JUNK = (
    b"", b"\r\n\r\n", bytes(64), bytes(range(256)), b"\x16\x03\x01\x00\x02\x01\x00", b"HELP\r\n",
    b"SSH-2.0-scan\r\n", b"OPTIONS / RTSP/1.0\r\n\r\n", b"GET / HTTP/1.0\r\n\r\n",
    b"CONNECT a:x HTTP/1.1\r\nHost: a\r\n\r\n", b"CONNECT a:1 HTTP/1.1\r\nHost: a\r\n\r\n",
    _HTTP2, _HTTP2 + bytes(range(256)),
    _POST + b"Transfer-Encoding: chunked\r\n\r\n1\r\n{\r\nzz\r\n",
    _POST + b"Content-Length: 9\r\n\r\n{",
    _POST + b"Content-Encoding: gzip\r\nContent-Length: %d\r\n\r\n" % len(_BOMB) + _BOMB,
    *(b"GET %s HTTP/1.1\r\nHost: localhost\r\n\r\n" % target for target in _TARGETS),
    *(b"GET / HTTP/1.1\r\n%s\r\n\r\n" % header for header in _HEADERS[:2]),
    *(b"GET %s HTTP/1.1\r\nHost: localhost\r\n%s\r\n\r\n" % (path, header)
      for header in _HEADERS[2:] for path in (b"/socket", b"/static/app.js")),
)  # fmt: skip
# Each pair is the start of a request and a part that is then repeated without end.
ENDLESS = (
    (b"GET /", b"a" * 4096),
    (_GET, b"X: " + b"a" * 4096 + b"\r\n"),
    (_POST + b"Transfer-Encoding: chunked\r\n\r\n", b"1000\r\n" + b" " * 4096 + b"\r\n"),
    (b"GET /events HTTP/1.1\r\nHost: a\r\n\r\n", _GET + b"X: " + b"a" * 4096 + b"\r\n\r\n"),
)


def connect(address: Address, *, tls: bool = False, timeout_s: float = 30) -> socket.socket:
    """Return a connection, or raise OSError. With `tls`, any certificate is accepted."""
    connection = socket.socket(socket.AF_UNIX if isinstance(address, str) else socket.AF_INET)
    try:
        connection.settimeout(timeout_s)
        connection.connect(address)
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            context.set_alpn_protocols(["h2", "http/1.1"])
            return context.wrap_socket(connection)
    except OSError:
        connection.close()
        raise
    return connection


def send_junk(open_connection: Callable[[], socket.socket], answer_s: float) -> None:
    """Send each piece of junk on its own connection, and wait up to `answer_s` for an answer."""
    for junk in JUNK:
        with suppress(OSError), open_connection() as connection:
            connection.sendall(junk)
            connection.settimeout(answer_s)
            connection.recv(1)


def hold_connections(
    open_connection: Callable[[], socket.socket], count: int, data: bytes = b""
) -> Iterator[socket.socket]:
    """Open connections, and send as much of `data` on each as fits without waiting."""
    for _ in range(count):
        with suppress(OSError):
            connection = open_connection()
            yield connection
            connection.setblocking(False)
            connection.sendall(data)
