"""A node doesn't create an empty folder in silence for a path that another node has."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.warnings.services import find_warnings_of_all
from swarm.model.docker.mounts import parse_volume
from tests.support.cores.small_cluster import SmallCluster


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

    def warn_of(self, *specs: api.ServiceSpec) -> list[str]:
        return [text for text in find_warnings_of_all(self.store, specs) if "empty folder" in text]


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
    assert not cluster.warn_of(spec)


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


def test_stack_gets_one_warning_for_all_paths(cluster: PathCluster) -> None:
    (warning,) = cluster.warn_of(web("/srv/b", "/srv/a"), web("/srv/a", mode="rw"))
    assert warning.startswith("A node that lacks /srv/a, /srv/b may mount an empty folder")


def test_paths_of_the_system_get_no_warning(cluster: PathCluster) -> None:
    paths = ("/", "/etc/localtime", "/proc", "/sys/fs", "/var/run/docker.sock", "/lib/modules/")
    assert not cluster.warn_of(web(*paths, "data"))


def test_mount_that_creates_nothing_gets_no_warning(cluster: PathCluster) -> None:
    spec = web()
    spec.task.container.mounts[0].bind_create_source = False
    assert not cluster.warn_of(spec)


def test_service_on_one_node_gets_no_warning(cluster: PathCluster) -> None:
    spec = web()
    spec.task.placement.constraints.append("node.hostname==a")
    assert not cluster.warn_of(spec)


def test_nodes_of_one_machine_get_no_warning(cluster: PathCluster) -> None:
    cluster.change_node("a", lambda node: setattr(node.status, "address", "127.0.1.1"))
    cluster.change_node("b", lambda node: setattr(node.status, "address", "127.0.1.2"))
    assert not cluster.warn_of(web())


def test_folder_that_ties_its_replica_gets_no_warning(cluster: PathCluster) -> None:
    cluster.unnamed_data["web"] = ["/srv/data"]
    spec, reader = web("/srv/data", mode="rw"), web("/srv/data")
    reader.annotations.name = "reader"
    cluster.start_on_a(spec)
    assert not cluster.warn_of(spec)
    assert cluster.warn_of(spec, reader)


def test_new_path_replaces_only_paths_that_are_gone(cluster: PathCluster) -> None:
    cluster.paths_by_node = {"a": ["/srv/site", "/srv/old"], "b": ["/srv/site", "/srv/new"]}
    cluster.start_on_a(web("/srv/site", "/srv/old"))
    cluster.update_service("web", web("/srv/site", "/srv/new", replicas=2))
    cluster.obey()
    assert cluster.store.service("web").node_id_by_path == {"/srv/site": "a", "/srv/new": "b"}
    cluster.remove_service("web")
    cluster.obey()
    assert not cluster.failures
