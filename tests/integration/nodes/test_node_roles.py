"""Tests for how promotion and demotion affect Raft membership, certificates and tasks."""

import secrets
from datetime import UTC, datetime, timedelta

import pytest

from swarm import api
from swarm.security.certificates import validity_of
from tests.support.loopback.daemon_calls import is_worker, refused
from tests.support.loopback.daemons import (
    Daemons,
    settled,
)
from tests.support.waiting import until


def test_promoted_demoted_and_promoted_again(daemons: Daemons) -> None:
    first, node, other = daemons.cluster(1, 2)
    assert "last manager" in refused(first.set_role, "n1", manager=False)
    certificate = node.state_dir / "certificates" / "node.crt"
    before = certificate.read_bytes()
    raft_ids: set[int] = set()
    for _ in range(2):
        first.set_role("n2", manager=True)
        until(lambda: settled(first, 2, 3))
        assert node.info().role == api.NODE_ROLE_MANAGER
        raft_ids.add(node.info().raft_id)
        # A follower serves both reads and writes of the control API.
        assert set(node.nodes()) == {"n1", "n2", "n3"}
        node.create_service(f"s{len(raft_ids)}", 1)
        first.set_role("n2", manager=False)
        until(lambda: is_worker(node))
        until(lambda: not (node.state_dir / "raft").exists())
        until(lambda: settled(first, 1, 3))
    assert len(raft_ids) == 2
    assert certificate.read_bytes() != before
    until(lambda: len(first.running()) == 2)
    # While manager n2 is dead, demoting n1 is refused because it would break the quorum.
    first.set_role("n2", manager=True)
    first.set_role("n3", manager=True)
    until(lambda: settled(first, 3, 3))
    node.kill()
    until(lambda: first.nodes()["n2"].manager.reachability == 1)
    assert "Too few managers" in refused(other.set_role, "n1", manager=False)
    # The dead manager can be demoted, because the others still form a quorum.
    first.set_role("n2", manager=False)
    until(lambda: not first.nodes()["n2"].HasField("manager"))
    node.start()
    until(lambda: is_worker(node))
    until(lambda: settled(first, 2, 3))


def test_streams_survive_certificate_renewal(
    daemons: Daemons, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The daemon is patched to renew its certificate every second."""
    rule = daemons.folder / "rule"
    rule.mkdir()
    (rule / "sitecustomize.py").write_text(
        "import datetime, importlib.abc, importlib.machinery, sys\n"
        "class Patch(importlib.abc.MetaPathFinder):\n"
        "    def find_spec(self, name, path, target=None):\n"
        "        if name != 'swarm.node.node':\n"
        "            return None\n"
        "        sys.meta_path.remove(self)\n"
        "        import swarm.security.certificates as certificates\n"
        "        certificates.renewal_time = lambda *_: datetime.datetime.now(datetime.UTC)\n"
        "        return None\n"
        "sys.meta_path.insert(0, Patch())\n"
    )
    first, second, worker = daemons.cluster(2, 1)
    first.create_service("web", 3)
    until(lambda: len(first.running()) == 3)
    tasks = first.running()
    monkeypatch.setenv("PYTHONPATH", str(rule))
    started = datetime.now(UTC)
    for node in (second, worker):
        node.terminate()
        node.start()
    certificates = [n.state_dir / "certificates" / "node.crt" for n in (second, worker)]
    seen = {path: {path.read_bytes()} for path in certificates}

    def renewed_three_times() -> bool:
        for path, contents in seen.items():
            contents.add(path.read_bytes())
        return all(len(contents) > 3 for contents in seen.values())

    until(renewed_three_times)
    assert validity_of(certificates[0].read_bytes())[1] > started + timedelta(days=80)
    until(lambda: settled(first, 2, 3))
    second.create_service(f"web-{secrets.token_hex(3)}", 1)
    until(lambda: len(first.running()) == 4)
    assert tasks <= first.running()
