"""Real nodes and clients of release 0.2.0 next to those of this checkout (decision 91)."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import grpc
import pytest

from swarm import api
from swarm.model.features import FEATURE_LEVEL
from tests.support.loopback.daemons import SLOW_HEARTBEAT_NS, Daemon, Daemons, settled
from tests.support.needs import needs
from tests.support.upgrades.old_release import unpack_old_release
from tests.support.waiting import until

ADVICE = "with `swarmctl cluster upgrade`"
WEB = "services:\n  web: {image: swarm/demo, volumes: ['./site:/site:ro']}\n"
DB = "  db: {image: swarm/demo, volumes: [/data]}\n"


@dataclass
class MixedCluster:
    """A cluster that begins with the old release. Commands go to its first node."""

    daemons: Daemons
    old_release: Path
    folder: Path

    def start_old_node(self) -> Daemon:
        node = self.daemons.new(runtime="oci")
        node.source = self.old_release
        return node.start()

    def start(self, managers: int, workers: int = 0) -> list[Daemon]:
        first, *others = (self.start_old_node() for _ in range(managers + workers))
        made = first.init(heartbeat_period_ns=SLOW_HEARTBEAT_NS)
        for number, node in enumerate(others, 1):
            token = made.manager_token if number < managers else made.worker_token
            node.join(token, made.join_address)
        until(lambda: settled(first, managers, managers + workers))
        return [first, *others]

    def upgrade(self, node: Daemon) -> None:
        node.terminate()
        node.source = None
        version = node.start().info().version

        def is_back() -> bool:
            row = self.daemons.all[0].node(node.name).node
            is_ready = row.status.state == api.NODE_STATE_READY
            return is_ready and row.description.engine.engine_version == version

        until(is_back)

    def run(self, command: str, *, old: bool = False, fails: bool = False) -> str:
        host = f"unix://{self.daemons.all[0].socket}"
        done = subprocess.run(
            [sys.executable, "-m", "swarm.cli", "-H", host, *command.split()],
            cwd=self.folder,
            env=os.environ | ({"PYTHONPATH": str(self.old_release)} if old else {}),
            capture_output=True,
            text=True,
            check=False,
        )
        assert bool(done.returncode) == fails, done.stdout + done.stderr
        return done.stdout + done.stderr

    def deploy(self, text: str, *, fails: bool = False) -> str:
        (self.folder / "compose.yaml").write_text(text)
        return self.run("stack deploy --detach=false --prune -c compose.yaml blog", fails=fails)

    def await_new_level(self) -> None:
        get = self.daemons.all[0].control.GetCluster
        until(lambda: get(api.GetClusterRequest()).cluster.cluster.feature_level == FEATURE_LEVEL)


@pytest.fixture
def site(daemons: Daemons, tmp_path: Path) -> MixedCluster:
    (tmp_path / "site").mkdir()
    (tmp_path / "site" / "page").write_text("hello")
    (tmp_path / "password").write_text("a long password")
    return MixedCluster(daemons, unpack_old_release(tmp_path / "old"), tmp_path)


def test_old_leader_deletes_no_anonymous_volume(site: MixedCluster) -> None:
    (node,) = site.start(1)
    site.deploy(WEB)
    assert "hello" in site.run("exec blog_web cat /site/page")
    site.deploy(WEB + DB)
    site.run("exec blog_db touch /data/order")
    for command in ("stack rollback blog", "service rm blog_db", "stack rm blog"):
        assert f"node n1 {ADVICE}" in site.run(command, fails=True)
    assert ADVICE in site.deploy(WEB, fails=True)
    site.run("run --rm -v /data swarm/demo true")
    site.run("run -d --name scratch -v /data swarm/demo")
    site.run("rm --force --volumes scratch")

    site.upgrade(node)
    site.await_new_level()
    site.run("stack rm --detach=false blog")
    site.deploy(WEB + DB)
    assert "order" in site.run("exec blog_db ls /data")


def test_old_leader_abandons_no_volume_for_all_services(site: MixedCluster) -> None:
    site.start(1)
    site.run("service create --name db --mount src=data,dst=/data swarm/demo")
    site.run("service scale db=0")
    assert ADVICE in site.run("volume abandon --force --service db data", fails=True)
    assert "abandoned" not in site.run("volume ls")


@needs("restic", "rsync")
@pytest.mark.parametrize("is_leader_old", [True, False])
def test_data_travels_between_versions(site: MixedCluster, is_leader_old: bool) -> None:
    manager, worker = site.start(1, 1)
    site.run("node update --availability pause n1")
    site.run("service create --name db -l swarm.backup=safe --mount src=data,dst=/data swarm/demo")
    site.run("node update --availability active n1")
    site.run("exec db touch /data/order")
    site.upgrade(worker if is_leader_old else manager)
    site.run("cluster backup --password-file password cluster.backup")
    add = "backup-target add --password-file password safe node:n1"
    # An old leader would expire the backups that this rule keeps.
    assert ADVICE in site.run(f"{add} --keep last=100", fails=True)
    site.run(add)
    assert "safe" in site.run("backup-target ls")
    site.run("volume backup data")
    assert ("needs a restore" in site.run("drill --lose n2", fails=is_leader_old)) != is_leader_old
    assert "STAYS DOWN" in site.run("drill --lose n2", old=True, fails=True)
    site.run("exec db rm /data/order")
    site.run("volume restore --force data")
    site.run("volume move --to n1 data", old=True)
    until(manager.running)
    assert "order" in site.run("exec db ls /data")


def test_level_waits_for_old_manager_and_then_keeps_it_out(site: MixedCluster) -> None:
    first, second = site.start(1, 1)
    site.upgrade(first)
    first.set_role("n2", manager=True)
    until(lambda: settled(first, 2, 2))
    assert f"node n2 {ADVICE}" in site.run("explain cluster")
    create = "service create --name db --constraint node.hostname==n2 --mount dst=/data"
    assert ADVICE in site.run(f"{create} -l swarm.backup=none swarm/demo", old=True, fails=True)
    # The old swarmctl promises an empty volume after a removal.
    site.run(f"{create} swarm/demo", old=True)
    site.run("exec db touch /data/order")
    site.run("service rm db", old=True)
    site.run(f"{create} swarm/demo", old=True)
    assert "order" not in site.run("exec db ls /data")

    site.upgrade(second)
    site.await_new_level()
    token = site.run("join-token -q worker").strip()
    with pytest.raises(grpc.RpcError, match="older than the cluster"):
        site.start_old_node().join(token, f"{first.address}:2377")
    second.terminate()
    second.source = site.old_release
    assert "features of a newer swarmd" in second.refuses_to_start()
