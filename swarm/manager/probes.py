"""The probes with which a joining node finds out whether it can be reached (docs/design/nodes.md).

The caller learns nothing about a probe that goes to another machine, and can't choose its bytes.
So a join token isn't enough to scan or attack the manager's network.
"""

import asyncio
import hashlib
import ipaddress
import socket
from collections.abc import Sequence
from contextlib import suppress

from swarm import api
from swarm.manager.core.errors import InvalidRequest
from swarm.model import limits

_RESEND_S = 1.0  # TCP also repeats a lost first packet after one second.


def payload_of(probe: api.JoinProbe) -> bytes:
    return hashlib.sha256(probe.nonce).hexdigest().encode()


async def send_probes(probes: Sequence[api.JoinProbe]) -> None:
    """Send the probes repeatedly. This takes the same time whether or not they arrive."""
    if len(probes) > limits.JOIN_PROBES_MAX or not all(map(_is_valid, probes)):
        raise InvalidRequest(f"Give at most {limits.JOIN_PROBES_MAX} IP addresses with ports.")
    with suppress(TimeoutError):
        async with asyncio.timeout(limits.JOIN_PROBES_S):
            await asyncio.gather(*map(_keep_sending, probes))


def _is_valid(probe: api.JoinProbe) -> bool:
    try:
        return not ipaddress.ip_address(probe.host).is_multicast and 0 < probe.port < 1 << 16
    except ValueError:
        return False


async def _keep_sending(probe: api.JoinProbe) -> None:
    loop = asyncio.get_running_loop()
    family = socket.AF_INET6 if ":" in probe.host else socket.AF_INET
    kind = socket.SOCK_DGRAM if probe.is_udp else socket.SOCK_STREAM
    while True:
        with suppress(OSError), socket.socket(family, kind) as sock:
            sock.setblocking(False)
            await loop.sock_connect(sock, (probe.host, probe.port))
            sock.send(payload_of(probe))
        await asyncio.sleep(_RESEND_S)
