"""examples/postgres loses no acknowledged commit. The test prints how long writes stopped."""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Generator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path

import pytest

from swarm import api
from tests.support.images.patroni import provide_base_image
from tests.support.needs import TRANSFERS, needs
from tests.support.networks.lab import Lab, Node, Task, start_lab
from tests.support.paths import EXAMPLES
from tests.support.volumes.s3 import target_command
from tests.support.waiting import until

pytestmark = [needs("wg", "wireguard-go", *TRANSFERS), pytest.mark.timeout(1500)]

EXAMPLE = EXAMPLES / "postgres"
DEPLOY = f"stack deploy -q -c {EXAMPLE}/compose.yaml postgres 2>&1"
# This limit only catches hangs.
FAILOVER_TIMEOUT_S = 240.0


def read_commits(writer: Task) -> dict[str, float]:
    """Return the time of each acknowledged commit by its key."""
    path = writer.process / "root/tmp/commits"
    lines = path.read_text().split("\n")[:-1] if path.exists() else []
    return {key: float(at) for key, at in map(str.split, lines)}


def wait_for_commit(writer: Task) -> None:
    # The first new commit may have been acknowledged before this call.
    count = len(read_commits(writer)) + 1
    until(lambda: len(read_commits(writer)) > count, FAILOVER_TIMEOUT_S, "a commit succeeds")


def start_writer(lab: Lab, stack: str, node: Node, **variables: str) -> Task:
    service = {
        "image": "postgres-member",
        "command": ["python3", "-c", Path(__file__).with_name("writer.py").read_text()],
        "init": True,
        "environment": variables,
        "networks": ["postgres_clients"],
        "secrets": ["postgres_app_password"],
        "deploy": {"placement": {"constraints": [f"node.hostname=={node.name}"]}},
    }
    project = {kind: {service[kind][0]: {"external": True}} for kind in ("networks", "secrets")}
    path = lab.outside.path("/run/writer.json")
    path.write_text(json.dumps({"services": {"writer": service}, **project}))
    lab.swarmctl(f"stack deploy -d -c {path} {stack}")
    (writer,) = lab.wait_for_tasks(f"{stack}_writer", 1)
    wait_for_commit(writer)
    return writer


class Database:
    """The example on three managers, and an application that writes to it from the worker."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        lab.swarmctl(f"image load <{provide_base_image()}")
        for name in ("admin", "app"):
            lab.swarmctl(f"secret create postgres_{name}_password - <<END\n{name}/+'word\nEND")
        lab.swarmctl("node update --availability pause n4")
        assert "warning" not in lab.swarmctl(DEPLOY)
        lab.swarmctl("node update --availability active n4")
        self.query("SET ROLE app; CREATE TABLE commits (key text)")
        (settings,) = re.findall(r"host=postgres_db [^\"]*", (EXAMPLE / "README.md").read_text())
        self.writer = start_writer(lab, "app", lab.nodes[3], DATABASE=settings)

    def find_primary(self) -> Task:
        """Wait until all members run on one timeline and one is synchronous. Return the primary."""

        def read_roles(task: Task) -> dict[str, str]:
            answer = task.run("curl -sf --noproxy '*' 127.0.0.1:8008/cluster || echo {}")
            members = json.loads(answer).get("members", [])
            is_split = len({one.get("timeline") for one in members}) > 1
            return {} if is_split else {one["role"]: one["name"] for one in members}

        def find() -> Task | None:
            tasks = self.lab.wait_for_tasks("postgres_member", 3)
            # A member that was cut off still names the old primary, so all must agree.
            name_by_role, *others = map(read_roles, tasks)
            if len(name_by_role) < 3 or others != [name_by_role] * 2:
                return None
            names = [(task.process / "root/etc/hostname").read_text().strip() for task in tasks]
            return tasks[names.index(name_by_role["leader"])]

        return until(find, FAILOVER_TIMEOUT_S, "the primary has two standbys")

    def query(self, sql: str) -> list[str]:
        return self.lab.swarmctl(f"exec {self.find_primary().id} psql -Atc '{sql}' app").split()

    def check_commits(self, acknowledged: dict[str, float]) -> None:
        lost = acknowledged.keys() - self.query("SELECT key FROM commits")
        assert not lost

    @contextmanager
    def losing_nothing(self, event: str) -> Generator[None]:
        """Check all commits after the block, and print the longest gap during it."""
        started_at = time.monotonic()
        yield
        self.find_primary()
        wait_for_commit(self.writer)
        commits = read_commits(self.writer)
        self.check_commits(commits)
        gap_s = max(end - start for start, end in pairwise(commits.values()) if end > started_at)
        print(f"{event}: gap {gap_s:.1f} s, {len(commits)} commits, load {os.getloadavg()[0]:.1f}")


def check_isolation(database: Database) -> None:
    for service, port in (("postgres_etcd", 2379), ("postgres_member", 8008)):
        address = database.lab.wait_for_tasks(service, 3)[0].address_by_network["postgres_members"]
        refusal = pytest.raises(OSError, match=r"timed out|unreachable|refused")
        with refusal, database.writer.connect(address, port, timeout_s=2):
            pass


def check_backup_and_drill(database: Database) -> None:
    lab, primary = database.lab, database.find_primary()
    with database.losing_nothing("Second deployment and backup"):
        lab.swarmctl(DEPLOY)
        lab.swarmctl(target_command(lab, "spare", "node:n4"))
        lab.swarmctl("backup create postgres")
    assert database.find_primary() == primary
    assert "accepted" in lab.swarmctl(f"drill --lose {primary.node.name}")


def check_power_cut(database: Database) -> None:
    lab, node = database.lab, database.find_primary().node
    with database.losing_nothing("Power cut"):
        node = lab.reboot(node)
        wait_for_commit(database.writer)
        node.start_swarmd(lab.runtime)
        lab.wait_for_nodes()


def check_partition(database: Database) -> None:
    lab, node = database.lab, database.find_primary().node
    (proxy,) = (task for task in lab.wait_for_tasks("postgres_db", 4) if task.node == node)
    # This writer still reaches the old primary during the partition.
    settings = f"host={proxy.address_by_network['postgres_clients']} user=app sslmode=disable"
    stranded = start_writer(lab, "stranded", node, DATABASE=settings, CANCEL_AFTER_S="1")
    with database.losing_nothing("Partition"):
        with node.cut_off():
            wait_for_commit(database.writer)
            acknowledged = read_commits(stranded)
        lab.wait_for_nodes()
    database.check_commits(acknowledged)
    lab.swarmctl("stack rm stranded")


def check_replacement(database: Database) -> None:
    lab, node = database.lab, database.find_primary().node
    with database.losing_nothing("Replaced machine"):
        lab.reboot(node)
        until(lambda: lab.client.nodes.get(node.name).node.status.state == api.NODE_STATE_DOWN)
        lab.swarmctl(f"node demote {node.name}")
        lab.swarmctl(f"node rm --abandon-volumes {node.name}")
        lab.swarmctl("node promote n4")
        wait_for_commit(database.writer)
    lab.wait_for_tasks("postgres_etcd", 3)
    assert lab.swarmctl("exec postgres_etcd.1 etcdctl member list").count(", started,") == 3


def test_example_loses_no_acknowledged_commit() -> None:
    with start_lab(managers=3, workers=1) as lab:
        database = Database(lab)
        check_isolation(database)
        check_backup_and_drill(database)
        check_power_cut(database)
        check_partition(database)
        check_replacement(database)
