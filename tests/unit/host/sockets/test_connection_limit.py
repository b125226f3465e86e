"""Test which clients count as one."""

import socket
from unittest.mock import Mock

import pytest

from swarm.host.sockets.connection_limit import ConnectionLimit


@pytest.mark.parametrize(
    ("hosts", "evicted"),
    [
        ("2001:db8:0:1::1 2001:db8::1 2001:db8::ffff:0:0:2", 1),
        ("2001:db8:0:1::1 2001:db8:0:2::1 2001:db8:0:3::1", 0),
        ("::ffff:192.0.2.1 ::ffff:192.0.2.2 ::ffff:192.0.2.2", 1),
        ("fe80::1%eth0 192.0.2.1 192.0.2.1", 1),
    ],
)
def test_addresses_of_one_ipv6_subnet_count_as_one(hosts: str, evicted: int) -> None:
    limit, tasks = ConnectionLimit(3), [Mock() for _ in range(4)]
    for host, task in zip([*hosts.split(), "::1"], tasks, strict=True):
        limit.add(Mock(family=socket.AF_INET6, getpeername=Mock(return_value=(host, 1))), task)
    assert [task for task in tasks if task.cancel.called] == [tasks[evicted]]
