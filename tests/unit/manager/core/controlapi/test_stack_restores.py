"""Which backup a stack's restore takes, and which volume each of its parts replaces."""

import random

import pytest

from swarm import api
from swarm.manager.core.controlapi import stack_backups, stack_restores
from swarm.manager.core.controlapi.stack_backups import Origin, find_origins
from swarm.manager.core.controlapi.volume_choices import full_name
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import RandomIds
from swarm.model.messages import copy_with
from swarm.model.services.settings import BACKUP, BACKUP_FOLDERS
from tests.support.cores.data_cluster import DataCluster, db
from tests.support.cores.placement import labelled, lose
from tests.support.cores.transfers import RESTORE, add_target, backup_status, store_with_targets
from tests.support.cores.volume_records import record, with_rows


@pytest.fixture
def cluster() -> DataCluster:
    cluster = DataCluster()
    add_target(cluster, "s3:host/other", "second")
    return cluster


def new_ids() -> RandomIds:
    return RandomIds(random.Random(2).getrandbits)


def part(at_ns=5, volumes=("g_data",), series="own", hostname="a", **fields) -> api.VolumeBackup:
    """Return a part of the backup that is named for its time, such as "set5"."""
    info = {"set_id": f"set{at_ns}", "number": 1, "count": 1, "is_together": True} | fields
    return api.VolumeBackup(
        id="part", taken_at_ns=at_ns, volumes=volumes, series=series, hostname=hostname, part=info
    )


def saved(last: api.VolumeBackup, node: str = "a", **fields) -> api.VolumeRecord:
    """Return the record of g_data with this latest backup."""
    return record("g_data", node, backup=backup_status(last, repository="g_db", **fields))


def restore(view, *parts: api.VolumeBackup, of_web=(), **fields):
    request = api.CreateTransferRequest(kind=RESTORE, stack="g", **fields)
    found = {Origin("second", "g_db"): parts, Origin("second", "g_web"): of_web}
    return stack_restores.new_stack_restore(view, request, new_ids(), found)


def back_up(view, stack: str = "g"):
    return stack_backups.new_stack_backup(view, api.CreateTransferRequest(stack=stack), new_ids())


def test_backup_needs_data_a_turn_and_few_enough_parts(monkeypatch) -> None:
    view = store_with_targets(db("g_data:/d", replicas=2))
    with pytest.raises(InvalidRequest, match="No service of stack typo"):
        back_up(view, "typo")
    monkeypatch.setattr(stack_backups, "SET_PARTS_MAX", 2)
    waiting = back_up(view)
    with pytest.raises(InvalidRequest, match="backup of"):
        back_up(with_rows(view, *waiting))
    monkeypatch.setattr(stack_backups, "SET_PARTS_MAX", 1)
    with pytest.raises(InvalidRequest, match="more than 1 replicas"):
        back_up(view)


def test_backups_are_looked_for_only_where_they_can_be() -> None:
    excluded = labelled(db("g_tmp:/d", name="g_tmp"), BACKUP.label, "none")
    view = store_with_targets(db("g_data:/d"), excluded, db(name="g_web", replicas=0))
    assert find_origins(view, "g", "") == [("offsite", "g_db")]
    assert find_origins(view, "g", "second") == [("second", "g_db")]
    for last, named, target in (
        ("second", "", "second"),
        ("second", "offsite", "offsite"),
        ("gone", "", "offsite"),
    ):
        row = copy_with(view.get(api.VolumeRecord, "g_data@a"))
        row.backup.CopyFrom(backup_status(part(), repository="g_db", target_name=last))
        assert find_origins(with_rows(view, row), "g", named) == [(target, "g_db")]
    for stack, error in (("", "name"), ("typo", "Deploy the stack first")):
        with pytest.raises(InvalidRequest, match=error):
            find_origins(view, stack, "")


@pytest.mark.parametrize(
    ("parts", "fields", "error"),
    [
        ([], {}, "There is no backup"),
        ([part(count=2)], {}, "are incomplete"),
        ([part(number=2)], {}, "are incomplete"),
        ([part()], {"as_name": "a/b"}, "stack"),
        ([part(volumes=["other_data"])], {}, "Nothing can be restored"),
        ([part(volumes=["f" * 64])], {"as_name": "test"}, "Deploy stack test first"),
        ([part(number=n) for n in range(51)], {"backup_id": "set5"}, "more than 50 parts"),
        ([part(number=n, volumes=["x"]) for n in range(50)], {"backup_id": "set5"}, "Nothing can"),
        ([part(), part(6, series="other")], {}, "are of 2 series"),
    ],
)
def test_doubtful_restore_is_refused(cluster, parts, fields, error) -> None:
    with pytest.raises(InvalidRequest, match=error):
        restore(cluster.store, *parts, **fields)


@pytest.mark.parametrize(
    ("row", "origin", "chosen"),
    [
        (saved(part(), whole_set_id="set5"), "", "set5"),
        (saved(part(), whole_set_id="set5"), "second", "set6"),
        (saved(part(series="restored"), whole_set_id="set5"), "second", "set6"),
        (saved(part()), "", "set6"),
    ],
)
def test_backup_of_a_copied_cluster_is_never_the_latest(cluster, row, origin, chosen) -> None:
    parts = part(), part(6), part(7, series="copy")
    (made,) = restore(with_rows(cluster.store, row), *parts, origin=origin)
    assert made.backup.part.set_id == chosen
    assert made.warning == "Backup set7 is newer, but is of another series."


@pytest.mark.parametrize(
    "row",
    [saved(part(9)), saved(part(5, set_id="")), saved(part(9, set_id=""), target_name="gone")],
)
def test_only_a_newer_single_backup_is_offered(cluster, row) -> None:
    assert restore(with_rows(cluster.store, row), part())[0].warning == ""


def test_lost_data_is_looked_for_in_its_own_repository(cluster) -> None:
    view, lost = with_rows(cluster.store, saved(part(), first_at_ns=5)), part(1, series="lost")
    with pytest.raises(InvalidRequest, match="lost data is set1, and the latest is set5"):
        restore(view, lost, part())
    restore(view, part(), of_web=[lost])
    view.create(saved(lost, "b"))  # Now the earlier backup is that of another replica.
    restore(view, lost, part())


def test_restore_says_what_it_leaves_out(cluster) -> None:
    view = with_rows(
        cluster.store,
        record("g_data", writer="", adopted=True),
        record("g_new"),
        record("g_read", writer=""),
        record("g_lost", abandoned=True),
        record("other_data"),
    )
    warning = restore(view, part(count=2), backup_id="set5")[0].warning
    assert warning.startswith("This backup is incomplete")
    assert warning.endswith("keep their present data: g_new.")
    for skipped, as_name, needs_label in (
        ("/srv", "", True),
        ("/srv", "test", False),
        ("other_data", "", False),
    ):
        (row,) = restore(view, part(volumes=["g_data", skipped]), as_name=as_name)
        assert f"{skipped} of a isn't restored" in row.warning
        assert (BACKUP_FOLDERS.label in row.warning) == needs_label


@pytest.mark.parametrize(
    ("first", "second", "node_ids"),
    [
        (("two", "a"), ("one", "b"), {1: "b", 2: "a"}),  # The volumes were moved since.
        (("x", "b"), ("y", "a"), {1: "b", 2: "a"}),
        (("lost", "z"), ("one", "z"), {1: "b", 2: "a"}),
        (("lost", "z"), ("x", "b"), {1: "a", 2: "b"}),
    ],
)
def test_part_finds_its_replica_by_series_or_else_by_node(cluster, first, second, node_ids) -> None:
    cluster.add_node("z")
    rows = saved(part(series="one")), saved(part(series="two"), "b"), record("g_x", "z", "g_web")
    parts = [part(5, ["g_data"], *one, number=n, count=2) for n, one in ((1, first), (2, second))]
    made = restore(with_rows(cluster.store, *rows), *parts)
    assert {row.backup.part.number: row.to_node_id for row in made} == node_ids


@pytest.mark.parametrize(("slot", "error"), [(1, "fits several replicas"), (0, "Nothing can be")])
def test_part_that_fits_several_volumes_replaces_none(cluster, slot, error) -> None:
    view = with_rows(cluster.store, *(record("g_data", node, slot=slot) for node in "ab"))
    with pytest.raises(InvalidRequest, match=error):
        restore(view, part(hostname="z"))


def test_data_of_a_global_task_stays_with_its_down_node(cluster) -> None:
    lose(cluster, "a")
    with pytest.raises(InvalidRequest, match="Nothing can be restored"):
        restore(with_rows(cluster.store, record("g_data", slot=0)), part())


@pytest.mark.parametrize("hostname", ["gone", "a", "b"])
def test_copy_of_a_lost_replica_gets_a_node_of_its_own(cluster, hostname) -> None:
    parts = part(hostname="lost", count=2), part(hostname=hostname, number=2, count=2)
    rows = restore(cluster.store, *parts, as_name="test")
    assert sorted(row.to_node_id for row in rows) == ["a", "b"]
    assert hostname == "gone" or rows[0].to_node_id == rows[0].backup.hostname


def test_external_volume_of_a_removed_service_is_restored(cluster) -> None:
    cluster.deploy(db("external:/d"))
    cluster.deploy(db(name="g_web"), prune=True)
    assert restore(cluster.store, part(volumes=["external"]))[0].volumes == ["external"]


def test_removed_stack_gets_its_anonymous_volume_back(cluster) -> None:
    cluster.deploy(db())
    cluster.rows().append("row")
    cluster.down()
    name = full_name(cluster.store, "g_db:/d")
    assert restore(cluster.store, part(volumes=[name]))[0].volumes == [name]


def test_copy_of_a_stack_matches_anonymous_volumes_by_path(cluster) -> None:
    for stack in ("g", "test"):
        spec = db("conf:/c", "/x", f"/srv/{stack}:/s", name=f"{stack}_db")
        spec.task.container.mounts[0].read_only = True
        spec.task.container.mounts[0].volume_options.update(o="bind", device="/srv/conf")
        cluster.deploy(spec, name=stack)
    old, new = (
        [full_name(cluster.store, f"{stack}_db:{path}") for path in ("/d", "/x")]
        for stack in ("g", "test")
    )
    for as_name, names in (("test", new), ("", old)):
        (row,) = restore(cluster.store, part(volumes=old), as_name=as_name)
        assert [row.sources[list(row.volumes).index(name)] for name in names] == old
        assert row.warning == ""


def test_undo_takes_only_the_kept_folder_of_the_datas_node(cluster) -> None:
    def undo(**fields):
        request = api.CreateTransferRequest(kind=RESTORE, stack="g", undo=True, **fields)
        return stack_restores.new_stack_undo(view, request, cluster.ids, kept)

    restored = {"set_id": "set", "kept_id": "kept", "volume_count": 1}
    kept = [api.KeptFolder(id="kept", volumes=["g_data"], node_id=node) for node in "ab"]
    rows = (record("g_data", node, restored=restored, abandoned=node == "b") for node in "ab")
    view = with_rows(cluster.store, *rows)
    assert [row.to_node_id for row in undo()] == ["a"]
    for field in ("as_name", "backup_id", "origin"):
        with pytest.raises(InvalidRequest, match="--undo can't be used"):
            undo(**{field: "x"})
