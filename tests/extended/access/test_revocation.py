"""Removing a user ends its writes and streams, also when managers fail.

See docs/design/security.md.
"""

import sys
from collections.abc import Iterator

import pytest

from swarm import api
from tests.support.networks.lab import Lab, Node, start_lab
from tests.support.waiting import until

_SWARMCTL = f"{sys.executable} -m swarm.cli"
_WRITER = """
import itertools, sys
from swarm import api
from swarm.client import Client
with Client.from_env() as client:
    for n in itertools.count():
        name = f"shop_{sys.argv[1]}-{n}"
        client.configs.create(api.ConfigSpec(annotations=api.Annotations(name=name), data=b"x"))
        print(name, flush=True)
"""
# Unlike the other streams, this one needs no other node, and the client doesn't resume it.
_WATCHER = """
from swarm.client import Client
for _ in Client.from_env().cluster.watch_problems():
    print("in", flush=True)
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with start_lab(managers=3, workers=1) as made:
        made.swarmctl("network create shop_net")
        made.swarmctl(
            "service create --name shop_web --network shop_net --constraint node.role==worker "
            "swarm/demo"
        )
        yield made


def start_user(lab: Lab, node: Node, name: str) -> dict[str, int]:
    """Let a new deployer write, follow logs and run a command on a manager. Return the pids."""
    token = lab.swarmctl(f"user create {name} --role deployer --stack shop 2>/dev/null").strip()
    node.path("/tmp/writer.py").write_text(_WRITER)
    node.path("/tmp/watcher.py").write_text(_WATCHER)
    commands = {
        "writes": f"{sys.executable} /tmp/writer.py {name}",
        "watch": f"{sys.executable} /tmp/watcher.py",
        "logs": f"{_SWARMCTL} service logs --follow shop_web",
        "exec": f"{_SWARMCTL} exec shop_web.1 sh -c 'echo in; sleep 999'",
    }
    env = f"env SWARM_TOKEN={token} SWARM_HOST={node.address}"
    pids = {kind: node.spawn(f"{name}-{kind}", f"{env} {line}") for kind, line in commands.items()}
    until(lambda: all(node.read_log(f"{name}-{kind}") for kind in ("writes", "watch", "exec")))
    for kind, pid in pids.items():
        assert is_running(node, pid), node.read_log(f"{name}-{kind}")
    return pids


def is_running(node: Node, pid: int) -> bool:
    return node.shell(f"cat /proc/{pid}/cmdline 2>/dev/null || true") != ""


def assert_no_later_write(lab: Lab, name: str) -> None:
    records = [r for page in lab.client.users.audit(api.AuditRequest()) for r in page.records]
    [removal] = [r.number for r in records if r.details == f"user {name}: removed"]
    own = [r for r in records if r.caller.who == name and r.action == "config create"]
    names = [config.spec.annotations.name for config in lab.client.configs.list()]
    assert sum(not r.refused for r in own) == sum(n.startswith(f"shop_{name}-") for n in names) > 0
    assert all(r.refused or r.number < removal for r in own)


def follower_of(lab: Lab) -> Node:
    leader = lab.find_leader()
    return next(node for node in lab.managers if node is not leader)


@pytest.mark.parametrize("kills_leader", [False, True])
def test_removal_ends_writes_and_streams(lab: Lab, kills_leader: bool) -> None:
    name, leader, follower = f"d{kills_leader:d}", lab.find_leader(), follower_of(lab)
    pids = start_user(lab, follower, name)
    if kills_leader:
        leader.restart_swarmd(lab.runtime)
    lab.swarmctl(f"user rm {name}")
    until(lambda: not any(is_running(follower, pid) for pid in pids.values()))
    for kind in pids:
        log = follower.read_log(f"{name}-{kind}")
        # An agent picks its manager at random, and a shell ends with that manager.
        is_cut = kills_leader and kind == "exec" and "the managers and the node was lost" in log
        assert is_cut or "Your token has been revoked" in log
    assert_no_later_write(lab, name)
    lab.wait_for_nodes()


def test_follower_that_is_cut_off_ends_streams(lab: Lab) -> None:
    follower = follower_of(lab)
    pids = start_user(lab, follower, "cut")
    with follower.cut_off():
        lab.find_leader().swarmctl("user rm cut")
        until(lambda: not any(is_running(follower, pids[kind]) for kind in ("watch", "exec")))
        assert "does not have a leader" in follower.read_log("cut-watch")
    until(lambda: not any(is_running(follower, pid) for pid in pids.values()))
    assert_no_later_write(lab, "cut")
