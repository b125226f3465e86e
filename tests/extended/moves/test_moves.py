"""A busy PostgreSQL moves without losing a commit, whatever dies during the move."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from swarm import api
from tests.support.networks.lab import IMAGE, IMAGE_MOUNT, Lab, Node, start_lab
from tests.support.volumes.database import VOLUMES, Database
from tests.support.volumes.transfers import (
    await_end,
    await_phase,
    check_logs,
    check_no_node_went_down,
    find_folder,
    find_volume,
    kill_daemon,
    limit_upload,
    list_older,
    needs_copy_programs,
    refusal_of,
)
from tests.support.waiting import until

pytestmark = [needs_copy_programs, pytest.mark.timeout(600), pytest.mark.xdist_group("moves")]

PHASES = ("PREPARING", "COPYING", "STOPPING", "LAST_PASS", "DONE")


@pytest.fixture(scope="module")
def database() -> Iterator[Database]:
    """Yield a database that can run on either worker of a cluster with three managers."""
    with start_lab(managers=3, workers=2) as lab:
        made = Database(lab)
        made.create_service()
        made.fill()
        yield made
        check_logs(lab)


def find_workers(database: Database) -> tuple[Node, Node]:
    """Return the database's node and the other worker."""
    lab = database.lab
    lab.wait_for_nodes()
    home = database.find_node()
    return home, next(node for node in lab.nodes[len(lab.managers) :] if node != home)


def start_move(lab: Lab, phase: str) -> api.Transfer:
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_MOVE, name="db_data")
    lab.client.transfers.create(request)
    return await_phase(lab, api.TransferPhase.Value(f"TRANSFER_PHASE_{phase}"))


def check_on_one_node(database: Database, node: Node) -> None:
    assert database.find_node() == node
    assert {find_volume(database.lab, name).hostname for name in VOLUMES} == {node.name}


@pytest.mark.parametrize("victim", ["sender", "receiver", "leader"])
@pytest.mark.parametrize("phase", PHASES)
def test_move_survives_a_killed_daemon(database: Database, phase: str, victim: str) -> None:
    lab, (home, other) = database.lab, find_workers(database)
    node = {"sender": home, "receiver": other, "leader": lab.find_leader()}[victim]
    with database.loaded() as load:
        transfer = start_move(lab, phase)
        kill_daemon(node)
        node.start_swarmd(lab.runtime)
        ended = await_end(lab, transfer.id)
        print(f"Killed in phase {api.TransferPhase.Name(transfer.phase)}. Error: {ended.error}")
        check_on_one_node(database, home if ended.error else other)
        load.await_commit()
    assert not (ended.error and victim == "leader")
    database.check_sound(load.time_by_commit)


@pytest.mark.parametrize("phase", ["COPYING", "LAST_PASS"])
def test_database_returns_if_the_receiver_is_lost(database: Database, phase: str) -> None:
    lab, (home, other) = database.lab, find_workers(database)
    with database.loaded() as load, limit_upload(home, "200mbit"):
        transfer = start_move(lab, phase)
        with other.cut_off():
            assert other.name in await_end(lab, transfer.id).error
            check_on_one_node(database, home)
            load.await_commit()
        lab.wait_for_nodes()
    check_on_one_node(database, home)
    database.check_sound(load.time_by_commit)


def test_cancelled_move_leaves_the_database(database: Database) -> None:
    lab, (home, _) = database.lab, find_workers(database)
    with database.loaded() as load, limit_upload(home, "1mbit"):
        transfer = start_move(lab, "COPYING")
        assert "mov" in find_volume(lab, "db_wal").status
        lab.swarmctl("volume cancel db_wal")
        assert await_end(lab, transfer.id).cancelled
        load.await_commit()
    assert load.breaks == 0
    check_on_one_node(database, home)


def test_drain_takes_the_database_and_its_reader_along() -> None:
    with start_lab(managers=3, workers=2) as lab:
        # Data with a standby would move without being asked to. This also tries plain folders.
        lab.swarmctl("swarm update --failover off")
        database = Database(lab)
        database.create_service()
        database.fill()
        home, other = find_workers(database)
        flags = f"{IMAGE_MOUNT} --env TASK_ID=idle --stop-grace-period 0s"
        reader = "--mount src=db_data,dst=/data,readonly --constraint node.role==worker"
        lab.swarmctl(f"service create -q --name reader {reader} {flags} {IMAGE}")
        # This service has data on the node, but no task.
        on_home = f"node.hostname=={home.name}"
        idle = f"--mount src=idle,dst=/data --constraint {on_home}"
        lab.swarmctl(f"service create -q --name idle {idle} {flags} {IMAGE}")
        lab.swarmctl(f"service update -q --replicas 0 --constraint-rm {on_home} idle")
        home.shell(f"head -c 1G /dev/urandom >{find_volume(lab, 'db_data').mountpoint}/other")
        drain = f"node update --availability drain {home.name}"
        assert "--move-volumes" in refusal_of(lab, f"{drain} --max-unavailable 1")
        assert "--move-volumes" in lab.swarmctl(f"{drain} --plan 2>&1 || true")

        with database.loaded() as load, limit_upload(home, "200mbit"):
            print(lab.swarmctl(f"{drain} --move-volumes"))
            load.await_commit()

        database.check_sound(load.time_by_commit)
        check_on_one_node(database, other)
        assert lab.wait_for_tasks("reader", 1)[0].node == other
        assert (find_folder(lab, "db_data") / "other").stat().st_size == 1 << 30
        assert find_volume(lab, "idle").hostname != home.name
        until(lambda: len(list_older(lab)) == 1, saying="only the idle service's old data is kept")
        check_no_node_went_down(lab)
        check_logs(lab)
