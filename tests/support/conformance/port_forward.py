"""`swarmctl port-forward` reaches into a container on each runtime."""

import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.loopback.cluster import Cluster
from tests.support.waiting import WAIT_S, until

# An echo server, and a web server that listens only inside its container.
SERVERS = "httpd -p 127.0.0.1:7002 -h /etc; exec nc -ll -p 7000 -e cat"


def exchange(port: int, data: bytes) -> bytes:
    def send() -> None:
        sock.sendall(data)
        sock.shutdown(socket.SHUT_WR)

    with (
        socket.create_connection(("127.0.0.1", port), WAIT_S) as sock,
        ThreadPoolExecutor() as pool,
    ):
        pool.submit(send)
        with sock.makefile("rb") as answer:
            return answer.read()


def is_echoed(port: int) -> bool:
    try:
        return exchange(port, b"hello") == b"hello"
    except OSError:
        return False


def check_port_forward(cluster: Cluster, output: Path) -> None:
    """Use a private port of a worker's task, also after the task has been replaced."""
    cluster.do(
        "service", "create", "-q", "--name", "db", "--constraint", "node.role==worker", "--init",
        "--update-monitor", "1ms", "swarm/demo", "sh", "-c", SERVERS,
    )  # fmt: skip
    command = [sys.executable, "-m", "swarm.cli", "port-forward", "db", ":7000", ":7001", ":7002"]
    with (
        output.open("w") as written,
        subprocess.Popen(command, env=cluster.environment(), stdout=written, stderr=written) as cli,
    ):
        try:
            until(lambda: "-> 7002" in output.read_text(), saying="it listens")
            lines = [line for line in output.read_text().splitlines() if "127.0.0.1" in line]
            port, closed, web = (int(line.split()[2].rpartition(":")[2]) for line in lines)
            until(lambda: is_echoed(port), saying="the task listens")
            assert b"localhost" in exchange(web, b"GET /hosts HTTP/1.0\r\n\r\n")
            dump = os.urandom(20 << 20)
            assert exchange(port, dump) == dump
            with ThreadPoolExecutor(4) as pool:
                assert all(pool.map(is_echoed, [port] * 12))

            assert not is_echoed(closed)
            until(lambda: "Nothing listens on port 7001" in output.read_text(), saying="an error")
            cluster.do("service", "scale", "db=0")
            until(
                lambda: not is_echoed(port) and "db has no running task" in output.read_text(),
                saying="the task is missed",
            )
            cluster.do("service", "scale", "db=1")
            until(lambda: is_echoed(port), saying="the new task answers")
        finally:
            cli.kill()
    assert "db.1: port 7000" in cluster.do("audit")
