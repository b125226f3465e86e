"""Tests of how anonymous volumes outlive their services, return to them, and expire."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import service, volumes
from swarm.manager.core.controlapi.volume_choices import full_name
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import Draft
from swarm.manager.core.transfers.expiry import discard_steps
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.anonymous import alias_of, owned_by
from swarm.model.limits import IMAGE_VOLUMES_MAX
from swarm.model.messages import copy_with
from swarm.model.stacks.stacks import RUN_LABEL, STACK_LABEL
from swarm.model.volumes import anonymous_name
from tests.support.cores.data_cluster import DataCluster, db


def with_row(spec: api.ServiceSpec, *, reports_targets: bool = True) -> DataCluster:
    cluster = DataCluster()
    cluster.reports_targets = reports_targets
    cluster.deploy(spec)
    cluster.rows().append("row")
    cluster.reports_targets = True
    return cluster


def aliases(cluster: DataCluster) -> list[str]:
    return sorted(alias_of(cluster.store, row.name) for row in cluster.store.rows(api.VolumeRecord))


def container() -> api.ServiceSpec:
    spec = db()
    spec.annotations.labels[RUN_LABEL] = ""
    return spec


@pytest.mark.parametrize("replicas", [1, 2, None])
def test_data_stays_for_seven_days_and_empty_volumes_go(replicas) -> None:
    cluster = with_row(db(replicas=replicas))
    assert "kept for 7 days: g_db" in cluster.down()
    cluster.skip_days(6.9)
    assert list(cluster.disks.values()) == [["row"]]
    cluster.fail_over()
    cluster.skip_days(0.2)
    assert (cluster.disks, aliases(cluster)) == ({}, [])


@pytest.mark.parametrize("replicas", [1, None])
def test_service_of_the_same_name_gets_the_data_back(replicas) -> None:
    cluster = with_row(db(replicas=replicas))
    for _ in range(2):
        cluster.down()
        cluster.skip_days(6)
        assert "gets back the data" in cluster.deploy(db(name="g_a"), db(replicas=replicas))
        assert cluster.rows() == ["row"]
    cluster.skip_days(30)
    assert cluster.rows() == ["row"]
    assert "g_db:/d" in aliases(cluster)


def test_heir_without_replicas_keeps_the_volume() -> None:
    cluster = with_row(db())
    ((node_id, name),) = cluster.disks
    cluster.down()
    assert not volumes.NeededVolumes(cluster.store).has(node_id, name)
    cluster.deploy(db(replicas=0))
    cluster.skip_days(30)
    assert volumes.NeededVolumes(cluster.store).has(node_id, name)
    with pytest.raises(InvalidRequest, match="g_db:/d"):
        volumes.check_free(cluster.store, [api.VolumePlace(name=name, node_id=node_id)])
    cluster.deploy(db())
    assert cluster.rows() == ["row"]


def test_heir_can_abandon_and_choose_its_volume() -> None:
    cluster = with_row(db())
    home = cluster.task().node_id
    cluster.down()
    cluster.deploy(db())
    cluster.choose("g_db:/d")
    assert cluster.rows() == []
    cluster.skip_days(30)
    cluster.choose("g_db:/d", action=api.VOLUME_ACTION_CHOOSE, nodes=[home])
    assert cluster.rows() == ["row"]


def test_container_starts_empty_and_old_volume_has_a_suffix() -> None:
    cluster = with_row(container())
    ((_, name),) = cluster.disks
    cluster.down()
    cluster.deploy(container())
    assert cluster.rows() == []
    assert aliases(cluster) == ["g_db:/d", f"g_db:/d@{name[:12]}"]
    assert full_name(cluster.store, aliases(cluster)[1]) == name


def test_volume_of_run_rm_goes_immediately() -> None:
    cluster = with_row(copy_with(container(), remove_after_ns=0))
    assert cluster.down() == ""
    assert (cluster.disks, aliases(cluster)) == ({}, [])


def test_record_waits_for_its_node_unless_that_is_removed() -> None:
    cluster = with_row(db())
    home = cluster.task().node_id
    cluster.say_goodbye(home)
    cluster.down()
    cluster.skip_days(8)
    assert aliases(cluster) == ["g_db:/d"]
    cluster.remove_node(home)
    cluster.skip_days(1)
    assert aliases(cluster) == []


def test_restored_cluster_lets_no_kept_volume_expire() -> None:
    cluster = with_row(db())
    cluster.down()
    cluster.propose(lambda draft: draft.replace(copy_with(draft.cluster(), incarnation=7)))
    cluster.skip_days(30)
    cluster.deploy(db())
    assert cluster.rows() == ["row"]


def test_path_that_a_shell_would_run_is_not_shown() -> None:
    cluster = with_row(db("/$(reboot)", replicas=2))
    assert [alias for alias in aliases(cluster) if ":" in alias] == ["g_db.2:/d", "g_db:/d"]


def claim(cluster: DataCluster, task: api.Task, names: list[str], **fields) -> None:
    """Report as a hostile node that the task has these volumes at /loot."""
    status = copy_with(task.status, timestamp_ns=cluster.now_ns, **fields)
    status.data.extend(names)
    status.targets.update(dict.fromkeys(names, "/loot"))
    change = api.TaskStatusChange(task_id=task.id, status=status)
    cluster.request(api.Transaction(changes=[api.Change(task_status=change)]))


def test_node_cannot_claim_a_volume_before_its_service() -> None:
    cluster = DataCluster()
    cluster.deploy(db(name="g_evil"), db(replicas=0))
    name = anonymous_name(cluster.store.service_by_name("g_db").id, "1", "/d")
    claim(cluster, cluster.task("g_evil"), [name])
    assert aliases(cluster) == [name[:12], "g_evil:/d"]
    cluster.deploy(db())
    assert aliases(cluster) == ["g_db:/d", "g_evil:/d"]


def test_task_that_never_started_leaves_limited_records() -> None:
    cluster = with_row(db())
    task = cluster.task()
    cluster.silent.add(task.node_id)
    cluster.remove_service(task.service_id)
    claim(cluster, task, [f"{n:064x}" for n in range(IMAGE_VOLUMES_MAX + 1)], never_started=True)
    assert len(aliases(cluster)) == IMAGE_VOLUMES_MAX


def update(cluster: DataCluster, **annotations) -> None:
    key = cluster.task().service_id
    spec = copy_with(cluster.store.current_spec(key))
    spec.annotations.MergeFrom(api.Annotations(**annotations))
    cluster.submit(service.update(cluster.store, key, 0, spec, "ann"))


def test_heir_takes_its_volume_into_another_stack() -> None:
    cluster = with_row(db())
    cluster.down()
    cluster.deploy(db())
    update(cluster, labels={STACK_LABEL: "bank"})
    key = cluster.task().service_id
    for replicas in (0, 1):
        cluster.scale(key, replicas)
        cluster.skip_days(30)
    assert cluster.rows() == ["row"]
    cluster.remove_service(key)
    cluster.deploy(db())
    assert cluster.rows() == []


def test_volume_of_a_renamed_container_has_the_new_name() -> None:
    cluster = with_row(container())
    update(cluster, name="g_old")
    assert "gets back" not in cluster.deploy(db("data:/d"))
    cluster.down()
    assert aliases(cluster) == ["data", "g_old:/d"]


def test_older_of_two_inherited_volumes_has_a_suffix() -> None:
    cluster = with_row(container())
    ((_, name),) = cluster.disks
    cluster.down()
    cluster.deploy(container())
    cluster.rows().append("newer")
    cluster.down()
    cluster.deploy(db())
    assert aliases(cluster) == ["g_db:/d", f"g_db:/d@{name[:12]}"]


@pytest.mark.parametrize(("before", "after"), [(1, None), (None, 1)])
def test_service_with_another_mode_is_warned(before, after) -> None:
    cluster = with_row(db(replicas=before))
    cluster.down()
    assert "starts without the data in g_db:/d" in cluster.deploy(db(replicas=after))


def test_volume_is_in_use_until_its_creator_has_stopped() -> None:
    cluster = with_row(db())
    task, ((node_id, name),) = cluster.task(), cluster.disks
    cluster.silent.add(node_id)
    cluster.remove_service(task.service_id)
    cluster.create_service("g_db", db("data:/d"))
    with pytest.raises(InvalidRequest, match=task.id):
        volumes.check_free(cluster.store, [api.VolumePlace(name=name, node_id=node_id)])


@pytest.mark.parametrize("why", ["job", "other mode", "run --rm", "expired", "abandoned"])
def test_namesake_doesnt_inherit(why: str) -> None:
    cluster = with_row(copy_with(container(), remove_after_ns=0) if why == "run --rm" else db())
    task, ((_, name),) = cluster.task(), cluster.disks
    cluster.scale(task.service_id, 0 if why != "run --rm" else 1)
    cluster.obey()
    cluster.say_goodbye(task.node_id)  # The node can't delete the volume yet.
    cluster.down()
    spec = db("logs:/logs", replicas=None if why == "other mode" else 1)
    if why == "job":
        spec.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=1))
    if why == "expired":
        cluster.skip_days(8)
    if why == "abandoned":
        cluster.choose(name)
    cluster.deploy(spec)
    heir = cluster.store.service_by_name("g_db")
    assert name not in [row.name for row in owned_by(cluster.store, heir)]
    assert [volume.name for volume in cluster.task().volumes] == ["logs"]


def test_heir_gets_the_copy_that_replaced_an_abandoned_one() -> None:
    cluster = with_row(db())
    cluster.choose("g_db:/d")
    cluster.rows().append("newer")
    cluster.down()
    cluster.deploy(db())
    cluster.skip_days(30)
    assert cluster.rows() == ["newer"]
    assert list(cluster.disks.values()) == [["row"], ["newer"]]


def test_heir_gets_all_volumes_without_a_stored_path() -> None:
    cluster = with_row(db("/wal"), reports_targets=False)
    cluster.reports_targets, before = False, set(cluster.disks)
    cluster.disks = {place: ["row"] for place in before}
    cluster.down()
    cluster.deploy(db("/wal"))
    assert set(cluster.disks) == before


def test_covered_volume_no_longer_ties_its_replica() -> None:
    cluster, spec = with_row(db()), db("data:/d")
    cluster.choose("g_db:/d", service="g_db")
    spec.task.placement.constraints.append("node.hostname==b")
    cluster.deploy(spec)
    assert (cluster.task().node_id, cluster.rows()) == ("b", [])


def test_heir_may_create_a_volume_that_was_just_deleted() -> None:
    cluster = with_row(db())
    key, ((node_id, name),) = cluster.task().service_id, cluster.disks
    cluster.scale(key, 0)
    cluster.obey()
    cluster.remove_service(key)
    assert list(discard_steps(cluster.store, node_id)), "the node deletes the volume if it is empty"
    cluster.create_service("new", db(), name="g_db")
    (volume,) = cluster.live("new")[0].volumes
    assert (volume.name, volume.must_exist) == (name, False)
    assert not list(discard_steps(cluster.store, node_id))


def test_heirs_empty_copy_keeps_the_owner_and_the_path() -> None:
    cluster = with_row(db())
    cluster.down()
    cluster.deploy(db())
    cluster.choose("g_db:/d")
    first, second = cluster.store.rows(api.VolumeRecord)
    assert (second.service_id, second.target) == (first.service_id, "/d")


@pytest.mark.parametrize("is_named", [True, False])
def test_assignment_by_itself_ends_the_expiry_of_a_volume(is_named: bool) -> None:
    cluster = with_row(db())
    ((node_id, name),) = cluster.disks
    cluster.down()
    cluster.slow = True
    cluster.create_service("new", db(f"{name}:/d") if is_named else db(), name="g_db")
    draft = Draft(cluster.store)
    task = api.Task(service_id="new", service_name="g_db", slot=1, revision=1)
    records.record_assignment(draft, task, [name] * is_named, draft.node(node_id))
    before, after = (records.get_record(view, name, node_id) for view in (cluster.store, draft))
    assert (before.HasField("expiry"), after.HasField("expiry")) == (True, False)


def test_service_inherits_nothing_from_run_rm() -> None:
    cluster = with_row(db())
    cluster.down()
    # This is the record of a container's volume that its node has failed to delete.
    cluster.change_records(lambda row: setattr(row, "is_temporary", True))
    cluster.deploy(db())
    assert cluster.rows() == []
