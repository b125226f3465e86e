"""Which copies `volume abandon` and `volume choose` change, and how users name them."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import node, volume_choices
from swarm.manager.core.controlapi.copy_sources import find_source
from swarm.manager.core.errors import InvalidRequest
from swarm.model.limits import COPY_SOURCE_LENGTH_MAX
from tests.support.cores.data_cluster import DataCluster
from tests.support.cores.placement import ABANDON, CHOOSE, have
from tests.support.cores.volume_records import add_rows, record, with_rows

UNDO = api.VOLUME_ACTION_UNDO
FIRST, SECOND = "abcdef1".ljust(64, "0"), "abcdef2".ljust(64, "0")


@pytest.fixture(scope="module")
def cluster() -> DataCluster:
    """Return a cluster that tests only read. All nodes except a and b were removed."""
    cluster = DataCluster()
    have(cluster, "ab")
    add_rows(
        cluster,
        record(backup={"repository": "g_db"}),
        record(node="a-web", writer="g_web"),
        record(node="old-1", abandoned=True),
        record(node="old-2", abandoned=True),
        record(node="reader", writer=""),
        record("/srv", "old-1"),
        record("logs", abandoned=True),
        record("logs", "b"),
        record("logs", "reader", ""),
        record("b"),
        record("uploads", "old-1", "", adopted=True),
        record("disputed", disputed_by=["b"]),
        *map(record, (FIRST, SECOND)),
        record("f" * 64),
        record("f" * 7),
    )
    cluster.change_node("a", lambda row: setattr(row.description, "hostname", "renamed"))
    return cluster


def choose(view, names=("data",), **fields) -> api.Transaction:
    request = api.ChooseVolumesRequest(names=names, force=True, **fields)
    return volume_choices.choose(view, request, "ann")


def written(transaction: api.Transaction) -> dict[str, api.VolumeRecord]:
    rows = (
        getattr(one, "create" if one.HasField("create") else "replace")
        for one in transaction.changes
    )
    return {row.volume_record.node_id: row.volume_record for row in rows}


@pytest.mark.parametrize(
    ("fields", "is_abandoned_by_node"),
    [
        ({"action": ABANDON}, {"a": True, "a-web": True, "b": True}),
        ({"names": ["data"] * 100, "nodes": ["a"] * 100}, {"a": True}),
        ({"nodes": ["renamed", "a-"]}, {"a": True, "a-web": True}),
        ({"names": ["/srv/"], "nodes": ["old-1"]}, {"old-1": True}),
        ({"action": UNDO}, {"old-1": False, "old-2": False}),
        ({"action": UNDO, "nodes": ["old-2"]}, {"old-2": False}),
        ({"action": CHOOSE, "nodes": ["a"]}, {"a": False, "a-web": True}),
        ({"action": CHOOSE, "nodes": ["a-web"]}, {"a": True, "a-web": False}),
        ({"service": "g_db"}, {"a": False}),
    ],
)
def test_request_changes_only_the_copies_it_means(cluster, fields, is_abandoned_by_node) -> None:
    rows = written(choose(cluster.store, **fields))
    assert {key: row.abandoned for key, row in rows.items()} == is_abandoned_by_node


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"names": ["data"] * 101}, "at most 100"),
        ({"nodes": ["a"] * 101}, "at most 100"),
        ({"action": CHOOSE}, "Say which node"),
        ({"names": ["upload"]}, "no volume upload on any node"),
        ({"names": ["/"]}, "no folder / on any node"),
        ({"names": ["abcde"]}, "on any node"),
        ({"names": ["abcdef"]}, "2 volumes match"),
        ({"nodes": ["z"]}, "no volume data on z"),
        ({"nodes": [""]}, "no volume data on"),
        ({"nodes": ["old"]}, "Several nodes match"),
        ({"nodes": ["old-1"]}, "already abandoned"),
        ({"nodes": ["a"], "action": UNDO}, "already in use"),
        ({"service": "g_db", "nodes": ["a-web"]}, "No service g_db has data there"),
        # A deployer gets the same answer whether or not another stack has the folder.
        ({"service": "spy", "names": ["/srv"]}, "No service spy has data there"),
        ({"service": "spy", "names": ["/other"]}, "No service spy has data there"),
    ],
)
def test_unclear_or_idle_request_is_refused(cluster, fields, error) -> None:
    with pytest.raises(InvalidRequest, match=error):
        choose(cluster.store, **fields)


def test_chosen_volume_keeps_its_backups(cluster) -> None:
    assert written(choose(cluster.store, action=CHOOSE, nodes=["a"]))["a"].backup.repository


def test_consent_of_one_service_settles_no_dispute(cluster) -> None:
    assert written(choose(cluster.store, ["disputed"], service="g_db"))["a"].disputed_by == ["b"]
    assert not written(choose(cluster.store, ["disputed"], action=UNDO))["a"].disputed_by


def test_choice_waits_for_a_move_but_not_for_a_backup(cluster) -> None:
    def during(kind):
        return with_rows(
            cluster.store, api.Transfer(id="t", kind=kind, volumes=["data"], node_id="a")
        )

    choose(during(api.TRANSFER_KIND_BACKUP))
    with pytest.raises(InvalidRequest, match="move"):
        choose(during(api.TRANSFER_KIND_MOVE))


def test_answer_names_each_copy_and_machines_to_switch_off(cluster) -> None:
    def describe(transaction: api.Transaction) -> list[str]:
        choices = volume_choices.describe_choices(cluster.store, transaction)
        return sorted(one.description.removeprefix("volume ") for one in choices)

    lost, *others = describe(choose(cluster.store))
    assert "on a-web, written by g_web (switch that machine off" in lost
    assert others == ["data on b", "data on renamed, written by g_db"]
    assert describe(choose(cluster.store, ["uploads"])) == ["uploads on old-1"]
    assert "switch" not in describe(choose(cluster.store, action=UNDO))[0]
    removal = node.remove(cluster.store, "b", True, "ann", abandon_volumes=True)
    assert describe(removal) == ["logs on b, written by g_db"]


@pytest.mark.parametrize(
    ("reference", "source"),
    [
        ("logs", ("logs", "b")),
        ("b", ("b", "a")),
        ("a:/srv", ("/srv", "a")),
        ("renamed:/srv", ("/srv", "a")),
        ("f" * 6, ("f" * 64, "a")),
        ("f" * 7, ("f" * 7, "a")),
    ],
)
def test_source_of_a_copy_is_found(cluster, reference, source) -> None:
    assert find_source(cluster.store, reference) == source


def test_folder_to_copy_needs_a_node_and_a_limited_path(cluster) -> None:
    longest = "a:/".ljust(COPY_SOURCE_LENGTH_MAX, "x")
    find_source(cluster.store, longest)
    for reference, error in ((f"{longest}x", "up to"), ("/srv", "Name the folder's node")):
        with pytest.raises(InvalidRequest, match=error):
            find_source(cluster.store, reference)
