"""Which tasks of a Compose service continue with the files of their container, and where."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.services import containers
from swarm.manager.core.scheduler.kept_files import find_home
from swarm.model.messages import copy_with
from swarm.model.services.modes import with_replicas
from swarm.model.stacks.stacks import COMPOSE_LABEL
from tests.support.cores.data_cluster import DataCluster

pytestmark = pytest.mark.story


class Project(DataCluster):
    def __init__(self, replicas: int | None = 3, *, starts_first: bool = False) -> None:
        super().__init__()
        self.web = self.spec(replicas)
        self.web.annotations.name = "g_web"
        self.web.annotations.labels[COMPOSE_LABEL] = "true"
        if starts_first:
            self.web.update.order = api.UPDATE_ORDER_START_FIRST
        self.deploy(self.web)
        self.id = self.store.service_by_name("g_web").id
        self.keep_tasks(1)
        self.pass_time(20)

    def files(self) -> set[tuple[int, str, str]]:
        return {(task.slot, task.node_id, task.files_id) for task in self.running(self.id)}

    def forced(self) -> api.ServiceSpec:
        spec = copy_with(self.store.current_spec(self.id))
        spec.task.force_update += 1
        return spec

    def change(self, spec: api.ServiceSpec, **fields) -> None:
        self.deploy(spec, **fields)
        self.pass_time(60)
        revision = self.store.service(self.id).task_revision
        assert {task.revision for task in self.running(self.id)} == {revision}

    def report(self, task: api.Task, state: int, *args, **kwargs) -> None:
        if state == api.TASK_STATE_RUNNING and task.files_id not in ("", task.id):
            others = [one for one in self.tasks(task.service_id) if one.files_id == task.files_id]
            assert len(others) > 1, "the node has deleted the files with their last task"
            assert api.TASK_STATE_RUNNING not in {one.status.state for one in others}
        super().report(task, state, *args, **kwargs)


@pytest.mark.parametrize("replicas", [1, 3, None])
@pytest.mark.parametrize("starts_first", [False, True])
def test_restart_with_edited_files_keeps_the_containers(replicas, starts_first):
    project = Project(replicas, starts_first=starts_first)
    before = project.files()
    for target in ("/one", "/two"):
        spec = project.forced()
        spec.task.container.mounts.add(type=api.MOUNT_TYPE_TMPFS, target=target, read_only=True)
        project.change(spec, is_restart=True)
        assert project.files() == before


def test_replicas_that_crash_together_return_to_their_nodes():
    project = Project()
    before = project.files()
    project.add_node("empty")
    for _ in range(6):
        for task in project.running(project.id):
            project.report(task, api.TASK_STATE_FAILED)
        project.pass_time(400)
        assert project.files() == before


@pytest.mark.parametrize("is_edited", [False, True])
def test_stop_and_start_keep_the_containers(is_edited):
    project = Project()
    before = project.files()
    project.submit(containers.stop(project.store, api.StopContainerRequest(id=project.id), "ann"))
    assert not project.files()
    spec = with_replicas(project.store.current_spec(project.id), 3)
    if is_edited:
        spec.task.container.mounts.add(type=api.MOUNT_TYPE_TMPFS, target="/one", read_only=True)
    project.change(spec, is_restart=is_edited)
    assert project.files() == before


def test_reboot_of_the_only_node_keeps_the_containers():
    project = Project()
    project.drain("b")
    project.pass_time(60)
    before = project.files()
    project.lose("a")
    project.revive("a")
    for task in project.tasks(project.id):
        if task.status.state == api.TASK_STATE_RUNNING:
            project.report(task, api.TASK_STATE_SHUTDOWN)
    project.pass_time(60)
    assert project.files() == before


@pytest.mark.parametrize(
    ("variable", "fields", "keeps"),
    [
        ("", {}, False),
        ("", {"rerun_services": ["g_web"]}, True),
        ("A=1", {"rerun_services": ["g_web"]}, False),
    ],
)
def test_only_an_unchanged_rerun_keeps_the_containers(variable, fields, keeps):
    project = Project()
    before, spec = project.files(), project.forced()
    spec.task.container.env.extend(variable.split())
    project.change(spec, **fields)
    assert project.files() & before == (before if keeps else set())


def test_return_to_an_earlier_spec_starts_fresh():
    project = Project(1)
    project.keep_tasks(5)
    before, changed = project.files(), copy_with(project.web)
    changed.task.container.image = "nginx:2"
    project.change(changed)
    project.change(project.web)
    assert project.files().isdisjoint(before)


def test_replica_starts_fresh_if_its_node_is_lost():
    project = Project(1)
    ((_, node_id, files_id),) = project.files()
    project.lose(node_id)
    (task,) = project.running(project.id)
    assert task.node_id != node_id
    assert task.files_id == task.id != files_id


def test_replica_leaves_its_files_on_a_node_that_cant_start_it():
    project = Project(1)
    (old,) = project.running(project.id)
    status = api.TaskStatus(state=api.TASK_STATE_FAILED, node_at_fault=True)
    change = api.TaskStatusChange(task_id=old.id, status=status)
    applied = project.apply([api.Transaction(changes=[api.Change(task_status=change)])])
    new = copy_with(old, id="next")
    new.ClearField("status")
    assert find_home(project.store, new) == ""
    project.commit(project.handle(applied.changes))
    project.pass_time(60)
    assert len(project.running(project.id)) == 1


def test_service_without_a_compose_file_keeps_nothing():
    cluster = DataCluster()
    cluster.create_service("web", cluster.spec())
    cluster.obey()
    assert [task.files_id for task in cluster.running("web")] == [""]
