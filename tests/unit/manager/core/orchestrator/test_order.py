"""An update that names no order starts a web server first, if that is safe."""

from collections.abc import Callable

import pytest

from swarm import api
from swarm.manager.core.controlapi import service, stack
from swarm.manager.core.controlapi.interruptions import warn_of_interruptions
from swarm.model.messages import copy_with
from swarm.model.services.settings import MULTI_WRITER
from swarm.model.services.tasks import is_desired_running, is_terminal
from swarm.model.stacks.stacks import COMPOSE_LABEL
from tests.support.cores.data_cluster import DataCluster, db, following
from tests.support.cores.small_cluster import CPU

Change = Callable[[api.ServiceSpec], object]


class Project(DataCluster):
    """Tasks pass each health check except `false`, and find a database in the volume "sqlite"."""

    def __init__(self, *specs: api.ServiceSpec) -> None:
        super().__init__()
        self.specs = specs
        self.deploy(*specs)

    def _add_data(self, task: api.Task, status: api.TaskStatus) -> None:
        super()._add_data(task, status)
        if task.starts_first or task.status.databases:
            status.databases.extend({"sqlite"} & {*status.data})
        if check := self.store.spec(
            task.service_id, task.revision
        ).task.container.health_check.test:
            status.container.health = "unhealthy" if "false" in check else "healthy"
            status.container.was_healthy = "false" not in check

    def send(self, transaction: api.Transaction) -> str:
        """Commit a change, let the workers prepare its tasks, and return its warnings."""
        warnings = "\n".join(warn_of_interruptions(self.store, transaction))
        self.commit(self.handle(self.apply([transaction]).changes))
        self.prepare()
        return warnings

    def redeploy(self) -> str:
        request = api.DeployStackRequest(name="g", services=self.specs)
        return self.send(stack.deploy(self.store, request, self.ids, self.now_ns, "ann")[0])

    def update(self, name: str = "web") -> str:
        (spec,) = (one for one in self.specs if one.annotations.name == f"g_{name}")
        spec.task.container.env[:] = [f"VERSION={self.index}"]
        return self.redeploy()

    def list_states(self, name: str = "web") -> list[str]:
        """Return the desired states of the service's tasks that haven't ended, oldest first."""
        tasks = self.tasks(self.store.service_by_name(f"g_{name}").id)
        states = (task.desired_state for task in tasks if not is_terminal(task))
        return [api.TaskState.Name(state).removeprefix("TASK_STATE_").lower() for state in states]

    def report_newest(self, state: int) -> None:
        tasks = self.tasks(self.store.service_by_name("g_web").id)
        self.report([*filter(is_desired_running, tasks)][-1], state)


STARTS_FIRST, STOPS_FIRST = ["running", "running"], ["shutdown", "ready"]


def app(name: str, *mounts: str, image: str = "app", check: str = "") -> api.ServiceSpec:
    spec = db(*mounts, name=f"g_{name}")
    spec.task.container.image = image
    if check:
        spec.task.container.health_check.test[:] = ["CMD-SHELL", check]
    return spec


def site(*mounts: str, check: str = "true") -> api.ServiceSpec:
    spec = app("web", *mounts, check=check)
    spec.annotations.labels["traefik.http.routers.g_web-80.rule"] = "Host(`shop.example.com`)"
    return spec


def nginx(*mounts: str, read_only: bool = True) -> api.ServiceSpec:
    spec = app("proxy", *mounts, image="nginx:1.27")
    spec.endpoint.ports.add(published_port=80, target_port=80)
    for mount in spec.task.container.mounts:
        mount.read_only = read_only
    return spec


def changed(spec: api.ServiceSpec, change: Change) -> api.ServiceSpec:
    change(spec)
    return spec


def reserve(cpus: int) -> Change:
    return lambda spec: setattr(spec.task.resources.reservations, "nano_cpus", cpus * CPU)


def pin(spec: api.ServiceSpec) -> None:
    spec.task.placement.constraints.append("node.hostname==a")


def limit_per_node(spec: api.ServiceSpec) -> None:
    spec.task.placement.max_replicas_per_node = 1


def name_stop_first(spec: api.ServiceSpec) -> None:
    spec.update.order = api.UPDATE_ORDER_STOP_FIRST


def use_host_port(spec: api.ServiceSpec) -> None:
    spec.endpoint.ports.add(published_port=81, target_port=80, publish_mode=api.PUBLISH_MODE_HOST)


def allow_sharing(spec: api.ServiceSpec) -> None:
    spec.annotations.labels[MULTI_WRITER.label] = "true"


def depend_on_web(spec: api.ServiceSpec) -> None:
    spec.depends_on.add(service_name="g_web")


def run_as(image: str, *args: str) -> Change:
    return lambda spec: spec.task.container.MergeFrom(api.ContainerSpec(image=image, args=args))


CURL = "curl -f localhost:8000"
SAFE = {
    "domain": [site(check="")],
    "global": [changed(changed(site(), pin), lambda spec: spec.global_service.SetInParent())],
    "room on its node": [changed(changed(site(), pin), reserve(2))],
    "room on another node": [changed(site(), reserve(3))],
    "one per node": [changed(site(), limit_per_node)],
    "label": [changed(site("files:/d", check=""), allow_sharing)],
    "uploads": [site("up:/d"), app("worker", "up:/d")],
    "two builds": [
        changed(site("up:/d"), lambda spec: setattr(spec.task.container, "image", "g-web")),
        app("worker", "up:/d", image="g-worker"),
    ],
    "behind nginx": [app("web", check=CURL), nginx()],
    "needed by nginx": [app("web", check="./check"), changed(nginx(), depend_on_web)],
    "built nginx": [app("web", check=CURL), changed(nginx(), run_as("g-nginx", "/run.sh"))],
    "nginx in a script": [
        app("web", check=CURL),
        changed(nginx(), run_as("front", "sh", "-c", "setup;/usr/sbin/nginx -g 'daemon off;'")),
    ],
    "served files": [app("web", "static:/d", check=CURL), nginx("static:/www")],
}


@pytest.mark.parametrize("name", SAFE)
def test_web_server_starts_first_without_a_warning(name: str) -> None:
    project = Project(*SAFE[name])
    assert (project.update(), project.list_states()) == ("", STARTS_FIRST)
    project.report_newest(api.TASK_STATE_RUNNING)
    assert project.list_states() == ["shutdown", "running"]


INTERRUPTED = {
    "its order is stop-first": [changed(site(), name_stop_first)],
    "it uses a port of its node": [changed(changed(site(), pin), use_host_port)],
    "no node has room": [changed(changed(site(), pin), reserve(3))],
    "no node has room for a second": [changed(changed(site(), pin), limit_per_node)],
    "it writes to volume own": [site("own:/d", check="")],
    "it can write to volume www. If it only reads there, add :ro": [following(site("www:/d"))],
    "it writes to volume g_web.d": [site("/d")],
    "it writes to volume saved": [site("saved:/d"), app("backup", "saved:/d", image="restic")],
    "it writes to volume parts": [site("parts:/d:a"), app("worker", "parts:/d:b")],
    "it writes to volume half": [site("half:/d:a", "half:/e:b"), app("worker", "half:/d:a")],
    "it writes to volume second": [site("up:/d", "second:/e"), app("worker", "up:/d")],
    "it writes to volume idle": [
        site("idle:/d"),
        changed(app("worker", "idle:/d"), lambda spec: setattr(spec.replicated, "replicas", 0)),
    ],
    "it writes to shared files": [site("up:/d", check=""), app("worker", "up:/d")],
}


def test_update_that_adds_ro_gets_no_advice() -> None:
    project = Project(following(site("www:/www")))
    project.allow_leaving("www", service="g_web")
    project.specs = (site(),)
    assert project.redeploy().endswith("because its old version can write to volume www.")


@pytest.mark.parametrize("reason", INTERRUPTED)
def test_site_that_stops_first_gets_one_warning(reason: str) -> None:
    project = Project(*INTERRUPTED[reason])
    assert project.redeploy() == ""
    (warning,) = project.update().splitlines()
    assert warning.startswith(f"The update of g_web interrupts shop.example.com, because {reason}")
    assert project.list_states() == STOPS_FIRST


OTHERS = {
    "no proxy": [app("web", check=CURL)],
    "other server": [
        app("web", check=CURL),
        changed(nginx(), lambda spec: setattr(spec.task.container, "image", "postfix")),
    ],
    "log reader": [app("web", check=CURL), changed(nginx(), run_as("stats", "/var/log/nginx/a"))],
    "exporter": [app("web", check=CURL), changed(nginx(), run_as("nginx-prometheus-exporter"))],
    "scheduler": [
        app("web", check=CURL),
        app("api", check=CURL),
        changed(nginx(), lambda spec: spec.depends_on.add(service_name="g_api")),
    ],
    "labelled database": [changed(site("sqlite:/d"), allow_sharing)],
    "private nginx": [app("web", image="nginx")],
    "no check": [app("web"), changed(nginx(), depend_on_web)],
    "worker": [app("web", "up:/d", check="celery status"), app("worker", "up:/d"), nginx()],
    "database": [app("web", "pg:/d", check="pg_isready"), app("dump", "pg:/d"), nginx()],
    "sqlite": [app("web", "sqlite:/d", check=CURL), app("worker", "sqlite:/d"), nginx("sqlite:/d")],
}


@pytest.mark.parametrize("name", OTHERS)
def test_other_services_stop_first(name: str) -> None:
    project = Project(*OTHERS[name])
    assert (project.update(), project.list_states()) == ("", STOPS_FIRST)


@pytest.mark.parametrize("read_only", [True, False])
def test_proxy_with_shared_files_starts_first(read_only: bool) -> None:
    project = Project(app("web", "up:/d"), nginx("up:/www", read_only=read_only))
    project.update("proxy")
    assert project.list_states("proxy") == STARTS_FIRST


def test_found_database_is_named_by_the_next_update() -> None:
    project = Project(site("sqlite:/d"), app("worker", "sqlite:/d"))
    project.update()
    assert project.list_states() == STOPS_FIRST
    project.pass_time(12)
    assert "because volume sqlite may hold a database" in project.update()


def test_advice_to_share_files_excludes_databases() -> None:
    advice = "and no database, add swarm.volumes.multi-writer=true to deploy.labels."
    assert advice in Project(site("own:/d")).update()


def test_migration_does_not_make_a_volume_shared() -> None:
    web, migrate = site("up:/d"), app("migrate", "up:/d")
    project = Project(web, migrate)
    web.depends_on.add(service_name="g_migrate", condition=api.DEPENDENCY_CONDITION_COMPLETED)
    assert "because it writes to volume up" in project.update()


def test_added_worker_makes_a_volume_shared() -> None:
    project = Project(site("up:/d"))
    project.specs += (app("worker", "up:/d"),)
    project.update()
    project.pass_time(12)
    assert (project.update(), project.list_states()) == ("", STARTS_FIRST)


def test_host_port_of_the_old_version_counts() -> None:
    spec = changed(site(), use_host_port)
    project = Project(spec)
    spec.ClearField("endpoint")
    assert "because it uses a port of its node" in project.update()


def test_replicas_that_stop_in_turns_get_no_warning() -> None:
    spec = changed(site(), name_stop_first)
    spec.replicated.replicas = 2
    spec.update.parallelism = 1
    project = Project(spec)
    assert project.update() == ""
    project.pass_time(12)
    spec.update.parallelism = 2
    assert "interrupts" in project.update()


def test_change_that_keeps_the_task_gets_no_warning() -> None:
    spec = site("own:/d")
    project = Project(spec)
    spec.annotations.labels["team"] = "a"
    assert project.redeploy() == ""
    spec.task.placement.constraints.append("node.role==worker")
    assert project.redeploy() == ""


def test_failed_successor_leaves_the_old_task_running() -> None:
    project = Project(site())
    (old,) = project.running(project.store.service_by_name("g_web").id)
    project.update()
    project.report_newest(api.TASK_STATE_FAILED)
    project.pass_time(12)
    assert [(task.id, task.outgoing) for task in project.running(old.service_id)] == [
        (old.id, False)
    ]


@pytest.mark.parametrize(
    ("change", "states"),
    [
        (reserve(0), STARTS_FIRST),
        (name_stop_first, STOPS_FIRST),
        (lambda spec: setattr(spec.rollback, "order", api.UPDATE_ORDER_STOP_FIRST), STOPS_FIRST),
    ],
)
def test_rollback_starts_first_unless_an_order_forbids_it(
    change: Change, states: list[str]
) -> None:
    project = Project(changed(site(), change))
    project.update()
    project.pass_time(12)
    row = project.store.service_by_name("g_web")
    project.send(service.rollback(project.store, row.id, 0, project.now_ns, "ann"))
    assert project.list_states() == states


def test_update_ends_while_the_old_tasks_still_stop() -> None:
    project = Project(changed(site(), lambda spec: setattr(spec.replicated, "replicas", 3)))
    project.update()
    for _ in range(3):
        project.report_newest(api.TASK_STATE_RUNNING)
        project.prepare()
    project.now += 5
    for node in "abm":
        project.revive(node)
    assert project.store.service_by_name("g_web").update.state == api.UPDATE_STATE_COMPLETED
    assert project.list_states() == 3 * ["shutdown"] + 3 * ["running"]


def from_file(spec: api.ServiceSpec, replicas: int = 1) -> api.ServiceSpec:
    spec.annotations.labels[COMPOSE_LABEL] = "true"
    spec.task.container.health_is_advisory = True
    spec.replicated.replicas, spec.update.parallelism = replicas, 1
    return spec


def name_start_first(spec: api.ServiceSpec) -> None:
    spec.update.order = api.UPDATE_ORDER_START_FIRST


def ask_for_rollback(spec: api.ServiceSpec) -> None:
    spec.update.failure_action = api.UPDATE_FAILURE_ACTION_ROLLBACK


@pytest.mark.parametrize(("check", "expected"), [("true", True), ("false", False)])
@pytest.mark.parametrize(
    "spec",
    [
        from_file(site()),
        from_file(app("web"), replicas=2),
        from_file(changed(app("web"), name_start_first)),
        from_file(changed(app("web"), ask_for_rollback)),
    ],
    ids=["site", "replicas", "start-first", "rollback"],
)
def test_new_task_must_be_ready_if_the_old_version_was_healthy(
    spec: api.ServiceSpec, check: str, expected: bool
) -> None:
    spec.task.container.health_check.test[:] = ["CMD-SHELL", check]
    project = Project(copy_with(spec))
    project.update()
    project.pass_time(12)
    assert {task.must_be_ready for task in project.store.tasks() if task.by_update} == {expected}
    assert not any(task.must_be_ready for task in project.store.tasks() if not task.by_update)


def test_only_replica_that_stops_first_runs_unchecked() -> None:
    project = Project(from_file(app("web", check="true")))
    project.update()
    project.pass_time(12)
    assert [task.must_be_ready for task in project.store.tasks() if task.by_update] == [False]


def test_replica_has_at_most_three_tasks() -> None:
    project = Project(site())
    for _ in range(2):
        project.update()
        project.report_newest(api.TASK_STATE_RUNNING)
    project.update()
    assert project.list_states() == ["shutdown", "shutdown", "running", "ready"]
    oldest = project.tasks(project.store.service_by_name("g_web").id)[0]
    project.report(oldest, api.TASK_STATE_SHUTDOWN)
    assert project.list_states() == ["shutdown", "running", "running"]
