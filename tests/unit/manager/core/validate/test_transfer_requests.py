"""Which data a backup, restore or move of one volume means, and when it is refused."""

import pytest

from swarm import api
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.validate import transfers
from swarm.manager.core.validate.volume_choices import full_name
from swarm.model.messages import copy_with
from swarm.model.settings import BACKUP, BACKUP_FOLDERS
from swarm.model.stacks import RUN_LABEL
from tests.support.data_cluster import DataCluster, db
from tests.support.placement import have, labelled
from tests.support.volume_records import record, with_rows
from tests.unit.manager.core.orchestrator.test_transfers import add_target

BACKUP_KIND, RESTORE = api.TRANSFER_KIND_BACKUP, api.TRANSFER_KIND_RESTORE
FORMER = "f" * 64


def deploy(*specs: api.ServiceSpec):
    """Return the store of a cluster with these services and two targets."""
    cluster = DataCluster()
    cluster.unnamed_data["g_db"] = ["/srv"]
    add_target(cluster, "s3:host/bucket", is_default=True)
    add_target(cluster, "s3:host/other", "second")
    have(cluster, "b", "found")
    cluster.deploy(*specs)
    return cluster.store


@pytest.fixture(scope="module")
def view():
    database = labelled(db("rows:/d", "wal:/w", "/srv:/s"), BACKUP_FOLDERS.label, "/srv")
    stopped = db("new:/d", "log:/x", name="g_stopped", replicas=0)
    return deploy(labelled(database, BACKUP.label, "second"), stopped)


def backup(key: str, *volumes: str, series: str = "own", at_ns: int = 5) -> api.VolumeBackup:
    return api.VolumeBackup(id=key, volumes=volumes or ["data"], series=series, taken_at_ns=at_ns)


def status(last: api.VolumeBackup, **fields) -> api.BackupStatus:
    fields = {"target_name": "second", "repository": "old", "last": last} | fields
    return api.BackupStatus(target_id=fields["target_name"], **fields)


def back_up(view, volume: str = "data", **fields) -> api.Transfer:
    return transfers.new_backup(view, api.CreateTransferRequest(volume=volume, **fields), "backup")


def move(view, volume: str, **fields) -> api.Transfer:
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_MOVE, volume=volume, **fields)
    return transfers.new_move(view, request, "move")


def copy(view, volume: str, **fields) -> api.Transfer:
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_COPY, volume=volume, **fields)
    return transfers.new_copy(view, request, "copy")


def restore(view, volume: str = "data", found=None, **fields) -> api.Transfer:
    request = api.CreateTransferRequest(kind=RESTORE, volume=volume, **fields)
    found = [backup("only", volume)] if found is None else found
    return transfers.new_restore(view, request, "restore", found)


def restore_kept(view, volume: str, kept_id: str = "good", **fields) -> api.Transfer:
    found = [
        api.KeptFolder(id="good", node_id="a", volumes=["rows", "wal"]),
        api.KeptFolder(id="forged", node_id="a", volumes=["rows", "x/../.."]),
    ]
    request = api.CreateTransferRequest(kind=RESTORE, volume=volume, kept_id=kept_id, **fields)
    return transfers.new_restore_of_kept(view, request, "restore", found)


@pytest.mark.parametrize(
    ("ask", "volume", "fields", "error"),
    [
        (back_up, "typo", {}, "No task has used.*volume ls"),
        (back_up, "found", {}, "If it is the one on b"),
        (back_up, "unborn", {}, "No task has used"),
        (back_up, "data", {}, "on a, b. Choose one with --node"),
        (back_up, "rows", {"origin": "second/g_web"}, "Name only the target"),
        (move, "/srv", {}, "Bind mounts aren't moved"),
        (move, "rows", {"to_node": "a"}, "on that node already"),
        (copy, "rows", {"as_name": FORMER}, "name of its own"),
        (restore, "typo", {}, "--from TARGET/SERVICE"),
        (restore, "rows", {"origin": "second/../x"}, "repository"),
        (restore, "rows", {"as_name": "/srv"}, "A volume's name"),
        (restore, "rows", {"found": [backup("x", "rows", "../x")]}, "A volume's name"),
        (restore, "rows", {"found": [backup("x", "wal")]}, "no backup of the volume rows"),
        (restore, "data", {"found": [], "node": "a"}, "no backup of the volume data"),
        (restore_kept, "", {"kept_id": "typo"}, "No node that answers"),
        (restore_kept, "", {"kept_id": "forged"}, "A volume's name"),
        (restore_kept, "typo", {}, "name it and add --as"),
        (restore_kept, "", {"as_name": "x"}, "name it and add --as"),
        (restore_kept, "rows", {"as_name": "/srv"}, "A volume's name"),
    ],
)
def test_unclear_or_unsafe_request_is_refused(view, ask, volume, fields, error) -> None:
    view = with_rows(view, record(), record(node="b"), record("unborn", created=False))
    with pytest.raises(InvalidRequest, match=error):
        ask(view, volume, **fields)


@pytest.mark.parametrize(
    ("volume", "rows", "node_id"),
    [
        ("data", [record(writer=""), record(node="b")], "b"),
        ("data", [record(writer=""), record(node="b", writer="", adopted=True)], "b"),
        ("data", [record(writer="")], "a"),
        ("data", [record(slot=0, created=False)], "a"),
        ("/srv", [record("/srv", "b", "unrelated")], "a"),
        ("new", [record("new", writer="", created=False)], ""),
        ("new", [record("log", abandoned=True), record("log", "b")], "b"),
    ],
)
def test_restore_replaces_the_copy_that_has_the_data(view, volume, rows, node_id) -> None:
    assert restore(with_rows(view, *rows), volume).node_id == node_id


@pytest.mark.parametrize(
    ("volume", "origin", "place"),
    [
        ("rows", "", ("second", "g_db")),
        ("new", "", ("offsite", "g_stopped")),
        ("data", "", ("second", "old")),
        ("data", "offsite", ("offsite", "old")),
        ("", "second/_cluster", ("second", "_cluster")),
    ],
)
def test_backups_are_looked_for_where_they_went(view, volume, origin, place) -> None:
    view = with_rows(view, record(abandoned=True, backup=status(backup("last"))))
    target, repository = transfers.Subject(view, volume).find_origin(origin)
    assert (target.name, repository) == place


@pytest.mark.parametrize(
    ("origin", "incarnation", "chosen"),
    [("", 0, "named"), ("offsite", 0, "later"), ("", 7, "later")],
)
def test_record_counts_only_for_its_target_and_cluster(view, origin, incarnation, chosen) -> None:
    found = [backup("named"), backup("later", at_ns=6)]
    view = with_rows(view, record(backup=status(found[0], incarnation=incarnation)))
    assert restore(view, found=found, origin=origin).backup.id == chosen


@pytest.mark.parametrize("other", ["g_db", "g_web"])
def test_replica_gets_its_own_backup_without_a_warning(view, other) -> None:
    own, newer = backup("own"), backup("newer", series="sibling", at_ns=9)
    view = with_rows(
        view, record(backup=status(own)), record("data", "b", other, backup=status(newer))
    )
    row = restore(view, found=[own, newer], node="a")
    assert (row.backup.id, row.warning) == ("own", "")


def test_anonymous_volume_gets_no_other_replicas_backup() -> None:
    with pytest.raises(InvalidRequest, match="may be of other replicas"):
        restore(deploy(db(replicas=2)), "g_db:/d", [backup("x", FORMER)])


def test_only_the_volumes_earlier_series_raises_a_doubt(view) -> None:
    last = backup("last")
    own = record(backup=status(last, first_at_ns=5))
    view = with_rows(view, own, record(node="b", abandoned=True))
    found = [
        backup("a", at_ns=1),
        backup("b", "x", series="x", at_ns=2),
        backup("c", series="y"),
        last,
    ]
    assert restore(view, found=found).backup.id == "last"
    with pytest.raises(InvalidRequest, match="has started empty"):
        restore(view, found=[backup("lost", series="lost", at_ns=4), last])


def test_same_path_of_another_service_hides_no_loss(view) -> None:
    found = [backup("lost", "/srv", series="lost", at_ns=1), backup("empty", "/srv")]
    own = copy_with(view.get(api.VolumeRecord, "/srv@a"))
    own.backup.CopyFrom(status(found[1], first_at_ns=5))
    with pytest.raises(InvalidRequest, match="has started empty"):
        restore(with_rows(view, own, record("/srv", "b", "unrelated")), "/srv", found)
    with pytest.raises(InvalidRequest, match="may be of other replicas"):
        restore(with_rows(view, record("/srv", "b", slot=2)), "/srv", found, node="a")


def test_only_anonymous_volume_takes_that_of_the_backup() -> None:
    view = deploy(db("rows:/r"))
    name = full_name(view, "g_db:/d")
    for volume in ("rows", name):
        row = restore(view, volume, [backup("x", "rows", FORMER)])
        assert (row.volumes, row.sources, row.warning) == ([name, "rows"], [FORMER, "rows"], "")
    assert restore(view, name, [backup("x", name, FORMER)], as_name="x").sources == [name]
    assert "Tasks also mount" in restore(view, "rows").warning
    with pytest.raises(InvalidRequest, match="no backup"):
        restore(view, "rows", [backup("x", FORMER)])


def test_one_of_two_anonymous_volumes_needs_its_own_name() -> None:
    view = deploy(db("/x"))
    name = full_name(view, "g_db:/d")
    assert restore(view, name).sources == [name]
    with pytest.raises(InvalidRequest, match="no backup"):
        restore(view, name, [backup("x", FORMER)])


def test_new_cluster_restores_a_volume_under_its_full_name(view) -> None:
    row = restore(view, FORMER[:12], [backup("x", FORMER)], origin="second/old")
    assert row.volumes == [FORMER]
    assert "No service will mount" in row.warning
    assert restore(view, origin="second/old").warning == ""


@pytest.mark.parametrize(
    ("volume", "as_name", "sources"),
    [("", "", ["rows", "wal"]), ("wal", "", ["rows", "wal"]), ("wal", "x", ["wal"])],
)
def test_kept_volumes_return_together_except_as_a_copy(view, volume, as_name, sources) -> None:
    row = restore_kept(view, volume, as_name=as_name)
    assert (row.sources, row.volumes) == (sources, [as_name] if as_name else sources)
    assert row.node_id == ("" if as_name else "a")


def test_only_a_container_is_told_what_a_move_leaves() -> None:
    view = deploy(db("rows:/d"), labelled(db("data:/d", name="g_run"), RUN_LABEL))
    assert move(view, "rows").warning == ""
    assert "g_run takes along only" in move(view, "data").warning


def test_waiting_backups_never_keep_a_restore_out(view, monkeypatch) -> None:
    monkeypatch.setattr(transfers, "TRANSFERS_MAX", 1)
    view = with_rows(view, record(), back_up(view, "rows"))
    with pytest.raises(InvalidRequest, match="Try again later"):
        back_up(view)
    restore(view, "rows")


def part(key: str, phase: str, set_id: str = "a", **fields) -> api.Transfer:
    fields |= {"volumes": [key], "node_id": "a", "to_node_id": "a", "set_id": set_id}
    return api.Transfer(id=key, kind=RESTORE, phase=f"TRANSFER_PHASE_{phase}", **fields)


@pytest.mark.parametrize(
    ("rows", "cancelled"),
    [
        ([part("a", "DONE"), part("b", "COPYING"), part("c", "COPYING")], ["b", "c"]),
        ([part("a", "DONE", cancelled=True)], ["a"]),
        ([part("a", "INSTALLING", cancelled=True)], ["a"]),
    ],
)
def test_cancel_ends_the_whole_set_and_can_be_repeated(view, rows, cancelled) -> None:
    changes = transfers.cancel(with_rows(view, *rows), "a", "ann").changes
    assert sorted(change.replace.transfer.id for change in changes) == cancelled


@pytest.mark.parametrize("row", [part("a", "DONE"), part("a", "DONE", "", cancelled=True)])
def test_ended_transfer_cannot_be_cancelled(view, row) -> None:
    with pytest.raises(InvalidRequest, match="has ended already"):
        transfers.cancel(with_rows(view, row), "a", "ann")
