"""Detects clock skew, to explain why TLS rejects a certificate.

In TLS 1.2 a server's first message contains its time (RFC 5246, 7.4.1.2, gmt_unix_time), and gRPC's
TLS library fills it in. The time isn't authenticated, so it is used only to diagnose errors.
"""

import socket
import ssl
from datetime import UTC, datetime, timedelta

from swarm.model.time.durations import NS_PER_SECOND, human_duration
from swarm.security.certificates import BACKDATE, is_valid, validity_of
from swarm.security.errors import SecurityError
from swarm.security.tls import presented_certificate

_TIMEOUT_S = 2.0
_HANDSHAKE_RECORD, _SERVER_HELLO = 22, 2
# The server's time follows the record header (5 bytes), message header (4) and version (2).
_TIME_AT = slice(11, 15)
# gRPC's error message contains one of these phrases if the peer's certificate has expired or isn't
# valid yet.
_NOT_VALID_NOW = ("certificate is not yet valid", "certificate has expired")


def clock_problem(target: str, details: str, *, now: datetime) -> str:
    """Describe the clock skew that made a connection fail, or return "" if there is none.

    `target` is a manager's HOST:PORT, and `details` is gRPC's error text. This may block for a few
    seconds.
    """
    if not any(words in details for words in _NOT_VALID_NOW):
        return ""
    host, _, port = target.rpartition(":")
    host = host.strip("[]")
    try:
        presented = presented_certificate(host, int(port), timeout=_TIMEOUT_S)
    except SecurityError:
        return ""
    if is_valid(presented, now=now):
        return ""
    lead = clock_lead(host, int(port), presented, now=now)
    return lead_text(lead, target) if lead else ""


def clock_lead(host: str, port: int, certificate_pem: bytes, *, now: datetime) -> timedelta:
    """Return how far `now` is ahead of a TLS server's clock, or zero if that is unknown.

    Some servers send a random time, so a time outside the validity of the server's certificate is
    ignored.
    """
    time = _server_time(host, port)
    return now - time if time and is_valid(certificate_pem, now=time) else timedelta()


def lead_over_issuer(certificate_pem: bytes, *, now: datetime) -> timedelta:
    """Estimate how far our clock is ahead of the issuer's, given a newly issued certificate."""
    return now - (validity_of(certificate_pem)[0] + BACKDATE)


def lead_text(lead: timedelta, target: str) -> str:
    """Describe the clock skew between this machine and `target` for an error message."""
    difference = human_duration(round(abs(lead).total_seconds()) * NS_PER_SECOND).lower()
    direction = "ahead of" if lead > timedelta() else "behind"
    return f"this machine's clock is {difference} {direction} that of {target}"


def _server_time(host: str, port: int) -> datetime | None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    greeting = ssl.MemoryBIO()
    try:
        context.wrap_bio(ssl.MemoryBIO(), greeting).do_handshake()
    except ssl.SSLWantReadError:
        pass  # the ClientHello is now in the buffer, ready to be sent
    try:
        with socket.create_connection((host, port), timeout=_TIMEOUT_S) as connection:
            connection.sendall(greeting.read())
            with connection.makefile("rb") as stream:
                answer = stream.read(_TIME_AT.stop)
    except OSError:
        return None
    if len(answer) < _TIME_AT.stop or (answer[0], answer[5]) != (_HANDSHAKE_RECORD, _SERVER_HELLO):
        return None
    return datetime.fromtimestamp(int.from_bytes(answer[_TIME_AT]), UTC)
