"""A node doesn't create an empty folder in silence for a path that another node has."""

from unittest.mock import AsyncMock, Mock

import pytest

from swarm import api
from swarm.manager.api.services.service_changes import ServiceChanges
from swarm.manager.core.controlapi.data import path_holders
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.errors import InvalidRequest
from swarm.model.docker.mounts import parse_volume
from tests.support.cores.small_cluster import SmallCluster
from tests.support.users import ROOT


class PathCluster(SmallCluster):
    """Two nodes, whose tasks report the paths in `paths_by_node`."""

    def __init__(self) -> None:
        super().__init__()
        self.paths_by_node = {"a": ["/srv/site"], "b": []}
        self.add_node("a")
        self.add_node("b")

    def _add_data(self, task: api.Task, status: api.TaskStatus) -> None:
        super()._add_data(task, status)
        status.found_paths.extend(self.paths_by_node.get(task.node_id, ()))

    def start_on_a(self, spec: api.ServiceSpec) -> None:
        self.set_availability("b", api.NODE_AVAILABILITY_DRAIN)
        self.create_service("web", spec)
        self.obey()
        self.set_availability("b", api.NODE_AVAILABILITY_ACTIVE)

    def list_required(self) -> dict[str, dict[str, str]]:
        self.obey()
        return {task.node_id: dict(task.required_paths) for task in self.live("web")}


@pytest.fixture
def cluster() -> PathCluster:
    return PathCluster()


def web(*sources: str, replicas: int | None = 1, mode: str = "ro") -> api.ServiceSpec:
    spec = SmallCluster.spec(replicas)
    spec.annotations.name = "web"
    for number, source in enumerate(sources or ["/srv/site/"]):
        spec.task.container.mounts.append(parse_volume(f"{source}:/{number}:{mode}"))
    return spec


def test_further_replica_needs_the_path_of_the_first(cluster: PathCluster) -> None:
    cluster.start_on_a(web("/srv/site", "/srv/empty"))
    cluster.scale("web", 2)
    assert cluster.list_required() == {"a": {}, "b": {"/srv/site": "a"}}


def test_drained_task_needs_the_path_of_its_old_node(cluster: PathCluster) -> None:
    cluster.start_on_a(web())
    cluster.fail_over()
    cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    assert cluster.list_required() == {"b": {"/srv/site": "a"}}


def test_global_task_on_a_new_node_needs_the_path(cluster: PathCluster) -> None:
    cluster.start_on_a(web(replicas=None))
    cluster.add_node("c")
    assert cluster.list_required()["c"] == {"/srv/site": "a"}


def test_label_lets_a_node_create_the_path(cluster: PathCluster) -> None:
    cluster.start_on_a(web())
    spec = web(replicas=2)
    spec.annotations.labels["swarm.volumes.shared"] = "/srv/site"
    cluster.update_service("web", spec)
    assert cluster.list_required() == {"a": {}, "b": {}}


def test_node_cannot_record_a_path_that_is_not_mounted(cluster: PathCluster) -> None:
    cluster.start_on_a(web("/srv/other"))
    assert not cluster.store.service("web").node_id_by_path


def test_path_is_recorded_after_a_lost_proposal(cluster: PathCluster) -> None:
    cluster.paths_by_node["b"] = ["/srv/site"]
    cluster.create_service("web", web())
    cluster.slow = True
    cluster.report(cluster.live("web")[0], api.TASK_STATE_RUNNING)
    cluster.drop()
    cluster.pass_time(5)
    assert list(cluster.store.service("web").node_id_by_path) == ["/srv/site"]


def test_known_path_doesnt_rewrite_the_service(cluster: PathCluster) -> None:
    cluster.start_on_a(web())
    changed = []
    cluster.followers.append(lambda changes: changed.extend(one.table for one in changes))
    cluster.report(cluster.running("web")[0], api.TASK_STATE_RUNNING, health="healthy")
    assert changed == [api.TABLE_TASK]


def list_asked(cluster: PathCluster, spec: api.ServiceSpec) -> list[str]:
    transaction = service.create(cluster.store, spec, cluster.ids, "ann")
    questions = path_holders.list_questions(cluster.store, transaction)
    return [path for one in questions.values() for path in one.paths]


async def create(cluster: PathCluster, spec: api.ServiceSpec) -> list[api.Task]:
    """Create a service through the API, whose nodes answer with `paths_by_node`."""

    async def propose(transaction: api.Transaction) -> api.Result:
        cluster.request(transaction)
        return api.Result(code=api.RESULT_OK)

    nodes = Mock(find_paths=AsyncMock(return_value=cluster.paths_by_node))
    changes = ServiceChanges(Mock(store=cluster.store, propose=propose), Mock(), nodes)
    await changes.change_services(
        ROOT, "", lambda: service.create(cluster.store, spec, cluster.ids, "")
    )
    cluster.obey()
    return list(cluster.live(cluster.store.service_by_name("web").id))


@pytest.mark.parametrize("holder", ["a", "b"])
@pytest.mark.parametrize(("mode", "replicas"), [("ro", 1), ("ro", 3), ("rw", 1)])
async def test_first_tasks_go_to_the_files(cluster, holder: str, mode: str, replicas: int) -> None:
    cluster.paths_by_node = {"a": [], "b": []} | {holder: ["/srv/site"]}
    tasks = await create(cluster, web(replicas=replicas, mode=mode))
    assert [task.node_id for task in tasks] == [holder] * replicas


async def test_tasks_spread_over_all_nodes_with_the_files(cluster: PathCluster) -> None:
    cluster.add_node("c")
    cluster.paths_by_node = {"a": [], "b": ["/srv/site"], "c": ["/srv/site"]}
    tasks = await create(cluster, web(replicas=4))
    assert sorted(task.node_id for task in tasks) == ["b", "b", "c", "c"]


@pytest.mark.parametrize("mode", ["ro", "rw"])
async def test_first_task_needs_the_path_of_a_paused_node(cluster: PathCluster, mode: str) -> None:
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    (task,) = await create(cluster, web(mode=mode))
    assert (task.node_id, dict(task.required_paths)) == ("b", {"/srv/site": "a"})


async def test_path_that_no_node_has_is_created(cluster: PathCluster) -> None:
    tasks = await create(cluster, web("/srv/new", replicas=2))
    assert {task.node_id: dict(task.required_paths) for task in tasks} == {"a": {}, "b": {}}


async def test_new_path_waits_for_a_silent_node(cluster: PathCluster) -> None:
    del cluster.paths_by_node["a"]
    with pytest.raises(InvalidRequest, match="/srv/site, which may be on node a"):
        await create(cluster, web())


def test_nobody_asks_for_paths_of_the_system(cluster: PathCluster) -> None:
    paths = ("/", "/etc/localtime", "/proc", "/sys/fs", "/var/run/docker.sock", "/lib/modules/")
    assert list_asked(cluster, web(*paths, "data", "/srv/a")) == ["/srv/a"]


def test_nobody_asks_for_a_mount_that_creates_nothing(cluster: PathCluster) -> None:
    spec = web()
    spec.task.container.mounts[0].bind_create_source = False
    assert not list_asked(cluster, spec)


def test_nobody_asks_for_a_service_on_one_node(cluster: PathCluster) -> None:
    spec = web()
    spec.task.placement.constraints.append("node.hostname==a")
    assert not list_asked(cluster, spec)


@pytest.mark.parametrize("replicas", [2, None])
def test_each_replica_may_create_its_own_folder(cluster: PathCluster, replicas) -> None:
    assert not list_asked(cluster, web(replicas=replicas, mode="rw"))


def test_only_readers_ask_for_a_folder_that_ties_its_writers(cluster: PathCluster) -> None:
    cluster.unnamed_data["web"] = ["/srv/data"]
    cluster.start_on_a(web("/srv/data", mode="rw"))
    writer, reader = web("/srv/data", mode="rw"), web("/srv/data")
    writer.annotations.name = reader.annotations.name = "other"
    assert (list_asked(cluster, writer), list_asked(cluster, reader)) == ([], ["/srv/data"])


def test_new_path_replaces_only_paths_that_are_gone(cluster: PathCluster) -> None:
    cluster.paths_by_node = {"a": ["/srv/site", "/srv/old"], "b": ["/srv/site", "/srv/new"]}
    cluster.start_on_a(web("/srv/site", "/srv/old"))
    cluster.update_service("web", web("/srv/site", "/srv/new", replicas=2))
    cluster.obey()
    assert cluster.store.service("web").node_id_by_path == {"/srv/site": "a", "/srv/new": "b"}
    cluster.remove_service("web")
    cluster.obey()
    assert not cluster.failures
