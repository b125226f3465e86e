"""The leader records what agents report about data, despite lost proposals and new leaders."""

import pytest

from swarm import api
from swarm.manager.core.datasets.generations import is_confirmed
from swarm.model.limits import IMAGE_VOLUMES_MAX, VOLUME_TARGET_MAX
from swarm.model.messages import copy_with
from swarm.model.volumes import list_created
from tests.support.cores.data_cluster import as_job
from tests.support.cores.dataset_rows import dataset, generation, service, volume
from tests.support.cores.placement import DRAIN, on

PREPARING, RUNNING = api.TASK_STATE_PREPARING, api.TASK_STATE_RUNNING


def assign(cluster, spec: api.ServiceSpec, node: str = "") -> api.Task:
    """Create a service, and return its task before the agent has said anything."""
    if node:
        spec.task.placement.CopyFrom(on(node))
    cluster.create_service(spec.annotations.name, spec)
    (task,) = cluster.live(spec.annotations.name)
    return task


def send(cluster, task: api.Task, state: int, **fields) -> None:
    status = api.TaskStatus(state=state, timestamp_ns=cluster.now_ns + cluster.index, **fields)
    change = api.Change(task_status=api.TaskStatusChange(task_id=task.id, status=status))
    cluster.commit(cluster.handle(cluster.apply([api.Transaction(changes=[change])]).changes))


def list_places(cluster) -> list[tuple[str, str]]:
    found = cluster.store.rows(api.Dataset)
    return sorted((row.node_id, one.name) for row in found for one in row.volumes)


def raise_incarnation(cluster, *reported: str) -> None:
    """Act as if the cluster was recovered, and these nodes have reported since."""
    if not cluster.store.incarnation:
        cluster.propose(lambda draft: draft.replace(copy_with(draft.cluster(), incarnation=1)))
        cluster.fail_over()
    for name in reported:
        cluster.change_node(name, lambda row: setattr(row, "reported_incarnation", 1))


@pytest.mark.parametrize(
    ("state", "status", "recorded"),
    [
        (api.TASK_STATE_READY, {"data": ["/srv"]}, []),
        (api.TASK_STATE_STARTING, {"data": ["/srv"]}, ["/srv"]),
        (api.TASK_STATE_FAILED, {"data": ["/srv"], "never_started": True}, []),
        (PREPARING, {"declared_paths": ["/d"]}, ["g_db.d"]),
        (RUNNING, {"declared_paths": ["/d"]}, ["g_db.d"]),
        (api.TASK_STATE_FAILED, {"declared_paths": ["/d"]}, []),
    ],
)
def test_report_counts_only_in_the_right_state(cluster, state: int, status, recorded) -> None:
    send(cluster, assign(cluster, service("/srv:/s")), state, **status)
    assert [name for _, name in list_places(cluster)] == recorded


@pytest.mark.parametrize("why", ["job", "stopping"])
def test_task_that_keeps_no_data_declares_nothing(cluster, why: str) -> None:
    task = assign(cluster, as_job(service()) if why == "job" else service())
    if why == "stopping":
        cluster.scale("g_db", 0)
    send(cluster, task, PREPARING, declared_paths=["/d"])
    assert list_places(cluster) == []


def test_repeated_paths_dont_use_up_a_tasks_limit(cluster) -> None:
    task = assign(cluster, service())
    paths = [f"/{number}" for number in range(IMAGE_VOLUMES_MAX - 1)]
    longest = "/".ljust(VOLUME_TARGET_MAX, "x")
    for declared in (paths, [paths[0], longest], ["/further"]):
        send(cluster, task, PREPARING, declared_paths=declared)
    assert {one.target for one in cluster.store.task(task.id).volumes} == {*paths, longest}


@pytest.mark.parametrize("fault", ["drop", "fail_over"])
@pytest.mark.parametrize("mount", ["data:/d", "/srv:/d"])
def test_report_is_recorded_after_a_fault(cluster, fault: str, mount: str) -> None:
    task = assign(cluster, service(mount))
    cluster.slow = True
    send(cluster, task, RUNNING, data=[mount.partition(":")[0]])
    getattr(cluster, fault)()
    cluster.run()
    (row,) = cluster.store.rows(api.Dataset)
    assert row.volumes[0].created


@pytest.mark.parametrize(
    ("state", "is_stopped", "is_recorded"),
    [
        (api.TASK_STATE_FAILED, False, True),
        (RUNNING, True, True),
        (api.TASK_STATE_SHUTDOWN, True, False),
    ],
)
def test_new_leader_reads_all_reports_except_history(cluster, state, is_stopped, is_recorded):
    task = assign(cluster, service("/srv:/d"))
    if is_stopped:
        stopped = copy_with(task, desired_state=api.TASK_STATE_SHUTDOWN)
        cluster.slow = True
        cluster.propose(lambda draft: draft.replace(stopped))
    cluster.slow = True
    send(cluster, task, state, data=["/srv"])
    cluster.fail_over()
    cluster.run()
    assert bool(list_places(cluster)) == is_recorded


def test_deleted_tasks_folder_is_recorded_only_once(cluster) -> None:
    task = assign(cluster, service("/srv:/d"))
    cluster.slow = True
    cluster.create_service("busy", cluster.spec())
    send(cluster, task, RUNNING, data=["/srv"])
    cluster.propose(lambda draft: draft.delete(api.TABLE_TASK, task.id))
    cluster.deliver()
    assert list_places(cluster) == [(task.node_id, "/srv")]
    (row,) = cluster.store.rows(api.Dataset)
    cluster.propose(lambda draft: draft.delete(api.TABLE_DATASET, row.id))
    assert list_places(cluster) == []


def test_folder_is_recorded_while_a_successor_has_no_node(cluster) -> None:
    task = assign(cluster, service("/srv:/d"), "a")
    cluster.set_availability("a", DRAIN)
    send(cluster, task, RUNNING, data=["/srv"])
    assert list_places(cluster) == [("a", "/srv")]


def test_folder_is_recorded_on_the_replicas_latest_node(cluster) -> None:
    task = assign(cluster, service("/srv:/d"))
    for _ in range(2):
        cluster.set_availability(task.node_id, DRAIN)
        send(cluster, task, api.TASK_STATE_SHUTDOWN)
        (task,) = cluster.live("g_db")
    send(cluster, task, RUNNING, data=["/srv"])
    assert list_places(cluster) == [("c", "/srv")]


@pytest.mark.parametrize("node", ["a", "b"])
def test_second_task_joins_a_folder_only_on_its_node(cluster, node: str) -> None:
    first = assign(cluster, service("/srv:/d"), "a")
    second = assign(cluster, service("/srv:/d", name="g_web"), node)
    for task in (first, second):
        send(cluster, task, RUNNING, data=["/srv"])
    (row,) = cluster.store.rows(api.Dataset)
    assert [one.service for one in row.volumes[0].users] == ["g_db", "g_web"][: 1 + (node == "a")]


def test_misplaced_task_is_evicted_as_it_gets_its_volume(cluster) -> None:
    assign(cluster, service("data:/d"), "b")
    task = assign(cluster, service(name="g_web"))
    versions = []
    cluster.followers.append(lambda _: versions.append(cluster.store.task(task.id)))
    send(cluster, task, PREPARING, declared_paths=["/d"])
    assert all(one.evicted for one in versions if one.volumes)
    assert list_places(cluster) == [("b", "data"), ("b", "g_web.d")]


def test_volume_without_a_node_is_recorded_after_a_fault(cluster) -> None:
    target = api.BackupTarget(id="t", name="disk", node_id="a", is_default=True)
    cluster.propose(lambda draft: draft.create(target))
    task = assign(cluster, service())
    cluster.slow = True
    send(cluster, task, PREPARING, declared_paths=["/d"])
    cluster.drop()
    cluster.now += 5
    cluster.run()
    assert (task.node_id, [name for _, name in list_places(cluster)]) == ("a", ["g_db.d"])


@pytest.mark.parametrize(
    ("state", "status"), [(PREPARING, {"declared_paths": ["/d"]}), (RUNNING, {"data": ["/srv"]})]
)
def test_new_data_waits_for_the_reports_after_a_recovery(cluster, state: int, status) -> None:
    task = assign(cluster, service("/srv:/s"))
    raise_incarnation(cluster, "a", "b")
    send(cluster, task, state, **status)
    assert list_places(cluster) == []
    raise_incarnation(cluster, "c")
    assert len(list_places(cluster)) == 1


def test_many_datasets_are_confirmed_without_further_events(cluster) -> None:
    def write(draft) -> None:
        for number in range(151):
            row = dataset(volume(f"v{number}", created=False), id=f"d{number}", node_id="")
            row.generation.CopyFrom(generation(incarnation=0, is_retired=number < 150))
            draft.create(row)

    cluster.propose(write)
    raise_incarnation(cluster, *"abc")
    assert is_confirmed(cluster.store, cluster.store.get(api.Dataset, "d150"))


def test_dataset_is_confirmed_when_its_node_reports_late(cluster) -> None:
    row = dataset(volume(created=False), generation=generation(incarnation=0))
    cluster.propose(lambda draft: draft.create(row))
    cluster.say_goodbye("a")
    raise_incarnation(cluster, "b", "c")
    assert not is_confirmed(cluster.store, cluster.store.get(api.Dataset, "d"))
    for _ in range(2):
        cluster.revive("a")
        raise_incarnation(cluster, "a")
        cluster.say_goodbye("a")
    assert cluster.store.get(api.Dataset, "d").generation.ancestors == ["g1.0"]


def test_dataset_is_confirmed_when_its_fork_ends(cluster) -> None:
    row = dataset(volume(created=False), generation=generation(incarnation=0), forks=[{"id": "x"}])
    cluster.propose(lambda draft: draft.create(row))
    raise_incarnation(cluster, *"abc")
    settled = copy_with(cluster.store.get(api.Dataset, "d"))
    settled.ClearField("forks")
    cluster.propose(lambda draft: draft.replace(settled))
    assert is_confirmed(cluster.store, cluster.store.get(api.Dataset, "d"))


@pytest.mark.parametrize("has_new_leader", [False, True])
@pytest.mark.parametrize("state", [RUNNING, api.TASK_STATE_FAILED])
def test_volume_that_a_task_made_before_its_confirmation_exists(cluster, state, has_new_leader):
    task = assign(cluster, service("g_data:/d"))
    raise_incarnation(cluster, "a", "b")
    send(cluster, task, state, data=["g_data"])
    if has_new_leader:
        cluster.fail_over()
    raise_incarnation(cluster, "c")
    (row,) = cluster.store.rows(api.Dataset)
    assert is_confirmed(cluster.store, row)
    assert list_created(row) == ["g_data"]
