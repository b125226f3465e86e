"""The request that asks a starting task whether its site works."""

import socket

import pytest

from swarm.model.services.sites import Page
from swarm.worker import task_connection
from swarm.worker.task_connection import request_status


@pytest.mark.parametrize(
    ("answer", "status"),
    [
        (b"HTTP/1.0 404 Not Found\r\n\r\n", 404),
        (b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 503 Busy\r\n\r\n", 503),
        (b"SSH-2.0-OpenSSH\r\n", 0),
        (b"x" * 40_000 + b"\nHTTP/1.1 200 OK\r\n", 0),
        (b"", 0),
    ],
    ids=["plain", "interim", "other protocol", "too long", "silent"],
)
async def test_only_a_final_status_near_the_start_counts(monkeypatch, answer, status):
    monkeypatch.setattr(
        task_connection, "VISIT_TIMEOUT_S", 10 if status or len(answer) > 99 else 0.05
    )
    own, task = socket.socketpair()
    with own, task:
        own.setblocking(False)
        task.sendall(answer)
        assert await request_status(own, Page("shop.example.com", "/up")) == status
        assert task.recv(1000).startswith(b"GET /up HTTP/1.1\r\nHost: shop.example.com\r\n")
