"""The root is replaced while everything runs, and a stolen manager is locked out.

See docs/design/security.md.
"""

import json
import shlex
import shutil
import sys
import threading
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import pytest

from swarm import api
from swarm.model.cluster.ca import is_rotating, trusted_root_ids
from tests.support.networks.lab import IMAGE, STATE, SWARMD, WITH_REGISTRY, Lab, Node, start_lab
from tests.support.paths import ROOT
from tests.support.waiting import until

_SWARMCTL = f"{sys.executable} -m swarm.cli"
_STACK = f"""
services:
  idle:
    image: {IMAGE}
    environment: [RELEASE]
    deploy: {{replicas: 0}}
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    start_node = partial(Node.start_swarmd, prefix=WITH_REGISTRY)
    with start_lab(managers=3, workers=2, start_node=start_node) as made:
        made.create_service("web", "--publish 8080:80 --constraint node.hostname==n4")
        made.wait_for_tasks("web", 1)
        yield made


@pytest.fixture(scope="module")
def token(lab: Lab) -> str:
    return lab.swarmctl("user create d --role deployer --stack shop 2>/dev/null").strip()


@contextmanager
def under_load(lab: Lab, token: str) -> Generator[None]:
    """Send requests to the published port, and deploy a stack again and again. Nothing may fail."""
    outside, done = lab.outside, threading.Event()
    outside.path("/run/shop.yml").write_text(_STACK)
    until(lambda: all(outside.try_asking(node.address, 8080) for node in lab.nodes[:4]))

    def request() -> None:
        while not done.wait(0.02):
            for node in lab.nodes[:4]:
                outside.ask(node.address, 8080)

    def deploy() -> None:
        while not done.wait(0.2):
            outside.shell(
                f"SWARM_TOKEN={token} RELEASE=$$ {_SWARMCTL} stack deploy -d -c /run/shop.yml shop"
            )

    with ThreadPoolExecutor() as pool:
        loops = [pool.submit(request), pool.submit(deploy)]
        try:
            yield
        finally:
            done.set()
        for loop in loops:
            loop.result()


def has_only_new_root(lab: Lab) -> bool:
    cluster = lab.client.cluster.get().cluster
    reported = (view.node.description.root_ids for view in lab.client.nodes.list())
    return not is_rotating(cluster) and all(ids == trusted_root_ids(cluster) for ids in reported)


def test_rotation_interrupts_nothing(lab: Lab, token: str) -> None:
    outside, sleeper, leader = lab.outside, lab.nodes[4], lab.find_leader()
    registry = f"{lab.nodes[0].address}:2381"
    outside.start_dockerd()
    outside.shell(lab.swarmctl("registry trust"))
    outside.shell(f"docker load -i /run/image.tar; docker tag {IMAGE} {registry}/shop/web:1")
    outside.shell(f"echo {token} | docker --config /run/d login -u d --password-stdin {registry}")
    join_token, tasks = lab.client.cluster.join_tokens().worker, lab.list_rows("web")

    def read_states() -> list[api.NodeStatus]:
        nodes = (view.node for view in lab.client.nodes.list())
        return [n.status for n in nodes if n.description.hostname not in (leader.name, "n5")]

    states = read_states()
    with under_load(lab, token):
        leader.shell("timeout 60 docker -H unix:///run/swarm/docker.sock swarm ca --rotate")
        assert has_only_new_root(lab)
        sleeper.signal_processes(SWARMD)
        assert "trust an old root until they return: n5." in lab.swarmctl("swarm ca --rotate 2>&1")
        # A worker whose swarmd is frozen can't renew, so the leader dies during the rotation.
        follower = next(node for node in lab.managers if node is not leader)
        with lab.nodes[3].paused():
            follower.swarmctl("swarm ca --rotate --detach")
            leader.restart_swarmd(lab.runtime, WITH_REGISTRY)
        sleeper.start_swarmd(lab.runtime)
        until(lambda: has_only_new_root(lab))
        lab.wait_for_nodes()
    assert read_states() == states
    assert [task.id for task in lab.list_rows("web")] == [task.id for task in tasks]
    assert "old (3 of 4 rotations)" in lab.swarmctl("user token ls")
    outside.shell(f"docker --config /run/d push {registry}/shop/web:1")
    assert lab.client.cluster.join_tokens().worker != join_token
    sleeper.swarmctl("leave")
    join = f"join --token {{}} {leader.address} 2>&1"
    assert "doesn't belong" in sleeper.swarmctl(join.format(join_token) + " || true")
    sleeper.swarmctl(join.format(lab.client.cluster.join_tokens().worker))


def test_stolen_leader_is_locked_out(lab: Lab, token: str) -> None:
    outside, stolen = lab.outside, lab.find_leader()
    others = [node for node in lab.managers if node is not stolen]
    lab.swarmctl("secret create bank_password /etc/hostname")
    lab.client.channels.create("chat", "json://127.0.0.1:9/hook")
    with stolen.paused():
        for name in ("raft", "certificates"):
            copy = outside.path(f"/run/loot/{name}")
            shutil.copytree(stolen.path(f"{STATE}/node/{name}"), copy, symlinks=True)
    old_key = lab.swarmctl("swarm update --autolock").partition("SWMKEY")[2].split()[0]
    # This worker can't renew while its swarmd is frozen, so the rotation doesn't end.
    with lab.nodes[3].paused():
        others[0].spawn("stolen", f"{_SWARMCTL} node rm --stolen {stolen.name}")
        until(lambda: "Waiting for new certificates on n4." in others[0].read_log("stolen"))
        nodes = [lab.client.nodes.get(view.node.id).node for view in lab.client.nodes.list()]
        ready = (node for node in nodes if node.status.state == api.NODE_STATE_READY)
        targets = {
            "hosts": [node.address for node in others],
            "agents": {node.id: node.description.images.address for node in ready},
        }
        thief = f"{sys.executable} -m tests.support.hostile.thief /run/loot"
        results = outside.shell(f"cd {ROOT}; {thief} {shlex.quote(json.dumps(targets))}")
        codes = {line.split()[0] for line in results.splitlines()}
        assert codes == {"PERMISSION_DENIED", "UNAUTHENTICATED"}, results
        assert is_rotating(lab.client.cluster.get().cluster)
    until(lambda: "Make a new backup" in others[0].read_log("stolen"))
    for said in (others[0].read_log("stolen"), lab.swarmctl(f"node rm --stolen {stolen.name}")):
        assert all(word in said for word in ("  bank_password\n", "  chat\n", " (d)\n", "SWMKEY"))
        assert old_key not in said
    outside.shell(f"SWARM_TOKEN={token} {_SWARMCTL} service ls")
    others[1].restart_swarmd(lab.runtime)
    until(lambda: "needs to be unlocked" in others[1].read_log())
    key = said[said.index("SWMKEY") :].split()[0]
    others[1].shell(f"echo {key} | {_SWARMCTL} swarm unlock")
    lab.swarmctl("node ls")
