"""Requests that add, change and remove backup targets, and that prune their backups."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.data import backup_targets, series
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import Draft
from swarm.model.limits import BACKUP_TARGETS_MAX
from swarm.model.messages import copy_with
from swarm.model.services.settings import BACKUP, BACKUP_FOLDERS, BACKUP_SCHEDULE
from swarm.model.transfers import STATE_REPOSITORY
from tests.support.cores.data_cluster import DataCluster, db
from tests.support.cores.placement import labelled


def add(cluster, name: str = "second", **fields) -> None:
    fields = {"location": "s3:host/bucket", "password": "x" * 12} | fields
    request = api.CreateBackupTargetRequest(name=name, **fields)
    target = backup_targets.new_target(cluster.store, request, cluster.ids.new())
    cluster.request(backup_targets.store_target(cluster.store, target, "ann"))


def find(cluster, name: str = "") -> api.BackupTarget:
    return backup_targets.find_target(cluster.store, name)


def update(cluster, **fields) -> api.BackupTarget:
    request = api.UpdateBackupTargetRequest(**fields)
    target = backup_targets.with_settings(find(cluster, "offsite"), request)
    cluster.request(backup_targets.store_target(cluster.store, target, "ann"))
    return find(cluster, "offsite")


@pytest.fixture
def cluster() -> DataCluster:
    cluster = DataCluster()
    add(cluster, "offsite")
    return cluster


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"name": "a/b"}, "name"),
        ({"name": "offsite"}, "already exists"),
        ({"name": "none"}, "needs this name"),
        ({"password": "x" * 11}, "at least 12"),
        ({"password": "first line\nsecond line"}, "one line"),
        ({"password": "a long password "}, "with a space"),
        ({"environment": {"AWS_ACCESS_KEY_ID": "a\nPATH=/tmp"}}, "may set only"),
        ({"schedule": "often"}, "--schedule is invalid"),
        ({"keep": "some"}, "--keep is invalid"),
    ],
)
def test_invalid_target_is_refused(cluster, fields, error) -> None:
    with pytest.raises(InvalidRequest, match=error):
        add(cluster, **fields)


def test_number_of_targets_is_limited(cluster) -> None:
    names = map(str, range(BACKUP_TARGETS_MAX - 2))
    cluster.propose(lambda draft: [draft.create(api.BackupTarget(id=n, name=n)) for n in names])
    add(cluster, "last")
    with pytest.raises(InvalidRequest, match="at most"):
        add(cluster)


def test_update_replaces_only_what_it_names(cluster) -> None:
    update(cluster, schedule="@hourly", environment={"AWS_SESSION_TOKEN": "old"})
    assert update(cluster, keep="daily=3").secrets.environment == {"AWS_SESSION_TOKEN": "old"}
    target = update(cluster, environment={"AWS_ACCESS_KEY_ID": "new"})
    assert target.secrets.environment == {"AWS_ACCESS_KEY_ID": "new"}
    assert (target.schedule, target.keep, target.is_default) == ("@hourly", "daily=3", True)


def test_target_must_be_named_if_none_is_the_default(cluster) -> None:
    add(cluster)
    assert find(cluster).name == "offsite"
    update(cluster, is_default=False)
    with pytest.raises(InvalidRequest, match="Name one of offsite, second"):
        find(cluster)
    with pytest.raises(InvalidRequest, match="no backup target third"):
        find(cluster, "third")


def test_removing_a_target_says_whose_backups_end(cluster) -> None:
    def warn(name: str, *, is_removed: bool = True) -> list[str]:
        old = find(cluster, name)
        return backup_targets.warn_of_ended_backups(cluster.store, old, is_removed=is_removed)

    add(cluster)
    cluster.deploy(labelled(db(), BACKUP.label, "second"), db(name="g_web"))
    assert warn("second") == ["These services are no longer backed up: g_db."]
    assert warn("second", is_removed=False) == []
    (warning,) = warn("offsite")
    assert "volumes without a label" in warning


@pytest.mark.parametrize(
    ("labels", "replicas", "warning"),
    [
        ({BACKUP: "typo"}, 1, "until you add the target typo"),
        ({BACKUP_SCHEDULE: "@daily"}, 1, "until the cluster has a default"),
        ({BACKUP: "none", BACKUP_SCHEDULE: "@daily"}, 1, ""),
        ({BACKUP: "offsite", BACKUP_FOLDERS: "/srv"}, 1, ""),
        ({BACKUP: "offsite", BACKUP_FOLDERS: "/d"}, 1, "names /d, but"),
        ({BACKUP: "offsite", BACKUP_FOLDERS: "/srv"}, 2, ""),
    ],
)
def test_label_without_effect_gets_a_warning(cluster, labels, replicas, warning) -> None:
    update(cluster, is_default=False)
    spec = db("/srv:/d", replicas=replicas)
    spec.annotations.labels.update({setting.label: text for setting, text in labels.items()})
    said = " ".join(backup_targets.warn_of_idle_labels(cluster.store, spec))
    assert warning in said if warning else not said


def with_rows(view, *rows) -> Draft:
    draft = Draft(view)
    for row in rows:
        (draft.replace if row.meta.version else draft.create)(row)
    return draft


def prune(view, *prefixes: str, repository="g_db", found=("", "live", "lost", "old")) -> list[str]:
    """Return the series that a prune deletes."""
    origin = backup_targets.find_target(view, ""), repository
    listed = [api.VolumeBackup(series=one) for one in found]
    request = api.PruneBackupsRequest(series=prefixes)
    return [one.series for one in series.choose_pruned(view, request, origin, listed)]


def test_prune_keeps_the_series_that_data_continues(cluster) -> None:
    target = copy_with(find(cluster))
    target.state_backup.last.series = "old"
    view = with_rows(
        cluster.store,
        target,
        api.Dataset(id="1", owner={"name": "g_db"}, backup={"last": {"series": "live"}}),
        api.Dataset(id="2", owner={"name": "g_pg"}, backup={"last": {"series": "old"}}),
        api.Dataset(id="3", owner={"name": "g_db"}),
    )
    assert prune(view) == ["", "lost", "old"]
    assert prune(view, "lo") == ["lost"]
    assert prune(view, repository=STATE_REPOSITORY) == ["", "live", "lost"]
    for prefix, error in (("l", "2 series begin"), ("x", "0 series begin"), ("li", "hasn't ended")):
        with pytest.raises(InvalidRequest, match=error):
            prune(view, prefix)
    with pytest.raises(InvalidRequest, match="has no backups"):
        prune(view, found=())


def test_nothing_is_pruned_in_a_test_restore_or_a_restore(cluster) -> None:
    with pytest.raises(InvalidRequest, match="test restore"):
        prune(with_rows(cluster.store, copy_with(cluster.store.cluster(), is_test_restore=True)))
    restore = api.Transfer(id="t", kind=api.TRANSFER_KIND_RESTORE)
    restore.target_id, restore.repository = find(cluster).id, "g_db"
    with pytest.raises(InvalidRequest, match="restore"):
        prune(with_rows(cluster.store, restore))
