"""A stack with PostgreSQL, MariaDB, SQLite and uploads loses its machine, in several ways.

The stack has no labels. The tests of a runtime share three managers, which wait 40 s for a node.
"""

from __future__ import annotations

import json
import random
import re
import time
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager, suppress

import pytest

from swarm.model.failover import COPY_PERIOD_S, LEASE_S
from tests.support.needs import POOL, TRANSFERS, needs
from tests.support.networks.lab import IMAGE, SWARMD, Lab, Node, deploy, start_lab
from tests.support.networks.power import boot_on_disk, expose_identity
from tests.support.volumes.failovers import (
    PORT,
    await_standby,
    note,
    place_customers,
    prepare_shop,
    show,
    without_power,
)
from tests.support.volumes.transfers import check_logs, kill_daemon
from tests.support.waiting import WAIT_S, until

pytestmark = [needs(*POOL, *TRANSFERS, "mariadb", "python3-psycopg2"), pytest.mark.timeout(1200)]

BALLAST_BYTES = 300 << 20
OUTAGE_S = 1.5 * LEASE_S
# The checkpoints keep PostgreSQL's log small.
_FILL = "CREATE TABLE ballast (t text)\n" + 10 * (
    "INSERT INTO ballast SELECT repeat(md5(n::text), 32) FROM generate_series(1, 27000) n\n"
    "CHECKPOINT\n"
)
_MARIADB = """
echo root:x:0:0::/:/bin/sh >/etc/passwd
set -- --no-defaults --user=root --datadir=/data --innodb-log-file-size=8M --skip-name-resolve
[ -d /data/mysql ] || mariadb-install-db "$$@" --innodb-use-native-aio=0
exec mariadbd "$$@" --innodb-use-native-aio=0 --socket=/tmp/socket --skip-grant-tables
"""


def deploy_shop(lab: Lab) -> None:
    project = prepare_shop(lab)
    services = project["services"]
    services["db"]["configs"] = [
        {"source": "fill", "target": "/docker-entrypoint-initdb.d/fill.sql"}
    ]
    services["mariadb"] = {
        "image": IMAGE,
        "command": ["sh", "-ec", _MARIADB],
        "volumes": ["/usr:/usr:ro", "mariadb:/data"],
    }
    services["web"]["environment"].append("DATABASES=postgres mariadb sqlite")
    services["web"]["volumes"].append("sqlite:/sqlite")
    project["configs"]["fill"] = {"content": _FILL}
    project["volumes"] |= {"mariadb": {}, "sqlite": {}}
    lab.swarmctl("swarm update --failover 40s")
    note(deploy(lab, "shop", json.dumps(project)))


@pytest.fixture(scope="module")
def cluster(request: pytest.FixtureRequest) -> Iterator[Lab]:
    with pytest.MonkeyPatch.context() as patch:
        # PostgreSQL would fill a smaller pool before it grows.
        patch.setenv("SWARMD_POOL_FREE_BYTES", str(2 * BALLAST_BYTES))
        with start_lab(getattr(request, "param", "oci"), workers=0, start_node=boot_on_disk) as lab:
            for node in lab.nodes:
                expose_identity(node)
            deploy_shop(lab)
            yield lab
            check_logs(lab)


def stop_swarmd(node: Node, signal: str) -> None:
    node.signal_processes(SWARMD, signal)
    until(lambda: not node.find_processes(SWARMD), saying="swarmd has ended")


def await_any_moment(lab: Lab) -> tuple[Node, Node]:
    """Return the data's node and its standby, at a random time between two copies."""
    pair = await_standby(lab)
    time.sleep(COPY_PERIOD_S + random.uniform(0, COPY_PERIOD_S))
    return pair


def check_only_changes_travel(lab: Lab, node: Node, earlier_bytes: int) -> None:
    """Wait until a returning node has its copy from `node`, which had sent these bytes before."""
    assert await_standby(lab)[0] == node
    sent_bytes = node.count_sent_bytes() - earlier_bytes
    note(f"{node.name} has sent {sent_bytes >> 10} KiB until its standby had a copy")
    assert sent_bytes < BALLAST_BYTES / 2


def read_lost_orders(lab: Lab) -> set[int]:
    """Follow docs/how-to/survive-a-dead-machine.md, and return the old generation's orders."""
    (generation,) = re.findall(r"volume generation rm (\w+)", show(lab.nodes[0], "explain cluster"))
    show(lab.nodes[0], "volume generation ls")
    note(lab.swarmctl(f"volume create --from {generation}/shop_data lost-db 2>&1"))
    lab.swarmctl("run -d --name lost -v lost-db:/var/lib/postgresql/data postgres:17")
    query = "exec lost psql -h /tmp -U shop -Atc 'select n from sales' || true"
    numbers = until(lambda: lab.swarmctl(query).split(), saying="the old database answers")
    for command in ("rm -f lost", "volume rm -f lost-db", f"volume generation rm -f {generation}"):
        note(lab.swarmctl(f"{command} 2>&1"))
    assert "failed over" not in show(lab.nodes[0], "explain cluster")
    return set(map(int, numbers))


def test_two_power_cuts_lose_only_the_reported_writes(cluster: Lab) -> None:
    lab = cluster
    with place_customers(lab).ordering() as customers:
        while await_standby(lab)[0] != (leader := lab.find_leader()):
            show(leader, f"volume move shop --to {leader.name}")
        for command in ("volume ls", "drill"):
            show(leader, command)
        first, second = await_any_moment(lab)
        with without_power(lab, first):
            time.sleep(LEASE_S / 2)
            for command in ("volume ls", "service ps shop_db", "explain cluster"):
                show(second, command)
            lost = customers.check_failover(first, "The leader loses its power")
            for command in ("volume ls", "service ps shop_db", "drill"):
                show(second, command)

    # The third node has got a copy meanwhile.
    assert await_standby(lab)[1].name not in (first.name, second.name)
    assert (
        next(node for node in lab.nodes if node.name == first.name).find_processes("postgres") == []
    )
    assert {ack.number for ack in lost} <= read_lost_orders(lab)

    with place_customers(lab).ordering() as customers:
        await_any_moment(lab)
        with without_power(lab, second):
            customers.check_failover(second, "The second node loses its power")


def test_reboot_and_drain_lose_no_write(cluster: Lab) -> None:
    lab = cluster
    with place_customers(lab).ordering() as customers:
        node, standby = await_standby(lab)
        stop_swarmd(node, "INT")
        with without_power(lab, node):
            customers.await_acks(node)
            sent_bytes = standby.count_sent_bytes()
    note(f"A reboot: gap {customers.measure_gap_s(node):.1f} s")
    assert customers.list_lost(standby) == []
    check_only_changes_travel(lab, standby, sent_bytes)

    with place_customers(lab).ordering() as customers:
        node, standby = await_standby(lab)
        lab.swarmctl(f"node update --availability drain {node.name}")
        until(lambda: not node.find_processes("postgres"), saying="the node is empty")
    lab.swarmctl(f"node update --availability active {node.name}")
    note(f"A drain: gap {customers.measure_gap_s(node):.1f} s")
    assert customers.list_lost(standby) == []


def check_cut_off(lab: Lab, *, kills_swarmd: bool) -> None:
    with place_customers(lab).ordering() as customers, ExitStack() as stack:
        old, new = await_any_moment(lab)
        # Only the agent's proxy serves localhost.
        idle = [stack.enter_context(n.connect("127.0.0.1", PORT)) for n in (old, new)]
        container = customers.acks[-1].container
        with old.cut_off():
            cut_at = time.time()
            if kills_swarmd:
                kill_daemon(old)
            else:
                time.sleep(LEASE_S + 1)
                old.run_in_router("nft flush ruleset")
                until(lambda: "leased" in old.run_in_router("nft list sets"), saying="a repair")
            customers.check_failover(old, f"Cut off on {lab.runtime}, {kills_swarmd=}")
        if kills_swarmd:
            old.start_swarmd(lab.runtime)
        until(lambda: not old.find_processes("postgres"), saying="the old tasks have stopped")
        for connection in idle:
            connection.settimeout(WAIT_S)
            with suppress(ConnectionResetError):
                assert connection.recv(1) == b""

    last_at = max(ack.at for ack in customers.acks if ack.container == container)
    first_at = min(a.at for a in customers.acks if a.at > cut_at and a.container != container)
    note(f"Last old answer: {last_at - cut_at:.1f} s. First new answer: {first_at - cut_at:.1f} s")
    assert cut_at < last_at < first_at


@pytest.mark.parametrize("kills_swarmd", [False, True])
def test_cut_off_node_is_silent_before_its_standby_answers(
    cluster: Lab, kills_swarmd: bool
) -> None:
    check_cut_off(cluster, kills_swarmd=kills_swarmd)


@contextmanager
def check_no_order_fails(lab: Lab, title: str) -> Generator[tuple[Node, Node]]:
    """Yield the data's node and its standby. Orders on that node succeed, also for a lease more."""
    with place_customers(lab).ordering() as customers:
        node, standby = await_standby(lab)
        yield node, standby
        assert await_standby(lab) == (node, standby)
        time.sleep(LEASE_S)
    note(f"{title}: {len(customers.acks)} orders")
    assert [error for name, error in customers.failures if name == node.name] == []
    assert customers.list_lost(node) == []


def test_no_write_fails_without_swarmd_or_standby(cluster: Lab) -> None:
    with check_no_order_fails(cluster, "swarmd is stopped") as (node, _):
        stop_swarmd(node, "TERM")
        time.sleep(OUTAGE_S)
        node.start_swarmd(cluster.runtime)
    with check_no_order_fails(cluster, "The standby is cut off") as (_, standby), standby.cut_off():
        time.sleep(OUTAGE_S)


def test_no_write_fails_without_the_quorum(cluster: Lab) -> None:
    with check_no_order_fails(cluster, "The quorum is lost") as (node, standby):
        # The node and its standby would be a quorum, so the third node becomes the only manager.
        (third,) = (other for other in cluster.nodes if other not in (node, standby))
        third.swarmctl(f"node demote {node.name} {standby.name}")
        until(lambda: len(third.swarmctl("node ls -q --filter role=manager").split()) == 1)
        note("The third node is the only manager")
        kill_daemon(third)
        time.sleep(OUTAGE_S)
        third.start_swarmd(cluster.runtime)
        until(lambda: third.swarmctl("node ls || true").count("Ready") == len(cluster.nodes))
        note("The manager has returned")
        third.swarmctl(f"node promote {node.name} {standby.name}")


@needs("dockerd")
@pytest.mark.parametrize("cluster", ["docker"], indirect=True)
@pytest.mark.parametrize("kills_swarmd", [False, True])
def test_cut_off_node_is_silent_on_docker_too(cluster: Lab, kills_swarmd: bool) -> None:
    check_cut_off(cluster, kills_swarmd=kills_swarmd)
