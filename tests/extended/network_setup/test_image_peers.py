"""Tests for distributing a 100 MB image to six nodes in separate network namespaces."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from swarm.security import tickets
from swarm.security.certificates import (
    KeyPair,
    Role,
    create_root,
)
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.agent.image_node import a_node_bundle
from tests.support.linux.machines import Machines
from tests.support.needs import needs
from tests.support.paths import ROOT

pytestmark = needs("root", "ip")


CLUSTER = "cluster"  # `a_node_bundle` puts this id into the manager's tickets.
MEGABYTES = 100
MANAGER_ID, MANAGER = a_node_bundle(create_root(CLUSTER, now=datetime.now(UTC)), Role.MANAGER)


class Node:
    """An image server process on a simulated host, which serves corrupt data if `lies` is set."""

    def __init__(self, host: Any, root: KeyPair, *, archive: str = "", lies: bool = False) -> None:
        self.host = host
        self.id, bundle = a_node_bundle(root)
        self._process = subprocess.Popen(
            host.command(sys.executable, str(ROOT / "tests/support/agent/image_node.py")),
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        )  # fmt: skip
        self.tell(
            folder="/var/lib/swarm/images", node_id=self.id, cluster_id=CLUSTER,
            host=host.address, archive=archive, lies=lies, manager_id=MANAGER_ID,
            key=bundle.key_pem.decode(),
            certificate=bundle.certificate_pem.decode(), root=root.certificate_pem.decode(),
        )  # fmt: skip
        said = self.hear()
        self.address = f"{host.address}:{said['port']}"
        self.image: str = said["image"]

    def tell(self, **line: object) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(line) + "\n")
        self._process.stdin.flush()

    def hear(self) -> dict[str, Any]:
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        return json.loads(line) if line else {"event": "ended"}

    def sent_bytes(self) -> int:
        """Return the number of bytes that the node has sent, according to /proc/net/dev."""
        lines = self.host.run("cat", "/proc/net/dev").splitlines()
        (line,) = [line for line in lines if "eth0:" in line]
        return int(line.partition(":")[2].split()[8])

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe is not None
            pipe.close()


@pytest.fixture
def six() -> Iterator[dict[str, Any]]:
    made = Machines([f"node{number}" for number in range(1, 7)])
    yield made.all
    made.close()


def test_source_sends_about_one_copy_despite_bad_peers(six: dict[str, Any], tmp_path: Path) -> None:
    root = create_root(CLUSTER, now=datetime.now(UTC))
    archive = tmp_path / "image.tar"
    big = Entry("big", os.urandom(MEGABYTES << 20))
    write_archive(archive, "big:1", [big], {})
    all_hosts = list(six.values())
    all_hosts[0].copy_folder(tmp_path)
    with ThreadPoolExecutor(6) as pool:
        first = pool.submit(Node, all_hosts[0], root, archive=str(archive))
        others = [pool.submit(Node, host, root) for host in all_hosts[1:5]]
        liar = pool.submit(Node, all_hosts[5], root, lies=True).result()
        nodes = [first.result(), *(other.result() for other in others), liar]
    try:
        before = nodes[0].sent_bytes()
        for node in nodes[1:]:
            peers = [(peer.id, peer.address) for peer in nodes if peer is not node]
            ticket = tickets.issue_ticket(MANAGER, node.id, now=datetime.now(UTC)).hex()
            node.tell(image=nodes[0].image, peers=peers, ticket=ticket)
        victim, *survivors = nodes[1:]
        assert victim.hear()["event"] == "half"
        victim.host.cut_power()
        with ThreadPoolExecutor(5) as pool:
            ends = list(pool.map(_end, survivors))
        for digests in ends:
            assert digests
            assert all(blob == found for blob, found in digests.items())
        copies = (nodes[0].sent_bytes() - before) / (MEGABYTES << 20)
        assert 0.9 < copies < 2, copies
    finally:
        for node in nodes:
            node.close()


def _end(node: Node) -> dict[str, str]:
    while (said := node.hear())["event"] == "half":
        pass
    assert said["event"] == "done"
    return said["digests"]
