"""An update that names no order starts a site first, if two of its tasks can run at once."""

from collections.abc import Callable

import pytest

from swarm import api
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import stack
from swarm.manager.core.controlapi.warnings.interruptions import list_gaps, warn_of_interruptions
from swarm.model.messages import copy_with
from swarm.model.services.settings import MULTI_WRITER
from swarm.model.services.tasks import is_desired_running, is_terminal
from swarm.model.stacks.stacks import COMPOSE_LABEL
from tests.support.cores.data_cluster import DataCluster, db, following
from tests.support.cores.routed_cluster import allow_domains
from tests.support.cores.small_cluster import CPU

Change = Callable[[api.ServiceSpec], object]


class Project(DataCluster):
    """Tasks pass each health check except `false`."""

    def __init__(self, *specs: api.ServiceSpec) -> None:
        super().__init__()
        allow_domains(self)
        self.specs = specs
        self.deploy(*specs)

    def _add_data(self, task: api.Task, status: api.TaskStatus) -> None:
        super()._add_data(task, status)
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
    spec.domains.add(name="shop.example.com", port=80)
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


def publish(spec: api.ServiceSpec) -> None:
    spec.endpoint.ports.add(published_port=81, target_port=80)


def allow_sharing(spec: api.ServiceSpec) -> None:
    spec.annotations.labels[MULTI_WRITER.label] = "true"


def depend_on_web(spec: api.ServiceSpec) -> None:
    spec.depends_on.add(service_name="g_web")


SAFE = {
    "domain": [site(check="")],
    "global": [changed(changed(site(), pin), lambda spec: spec.global_service.SetInParent())],
    "room on its node": [changed(changed(site(), pin), reserve(2))],
    "room on another node": [changed(site(), reserve(3))],
    "one per node": [changed(site(), limit_per_node)],
    "label": [changed(site("files:/d", check=""), allow_sharing)],
    "broken check": [site(check="false")],
}


@pytest.mark.parametrize("name", SAFE)
def test_site_starts_first_without_a_warning(name: str) -> None:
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
    "it writes to volume up": [site("up:/d"), app("worker", "up:/d"), nginx("up:/www")],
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
    advice = list(list_gaps(project.store, project.store.services_of_stack("g")))
    (warning,) = project.update().splitlines()
    # A deployment remembers the advice, and so doesn't repeat the warning.
    assert advice == [warning]
    assert warning.startswith(f"An update of g_web interrupts shop.example.com, because {reason}")
    assert project.list_states() == STOPS_FIRST


def behind_nginx(*mounts: str) -> list[api.ServiceSpec]:
    specs = [app("web", *mounts, check="true"), changed(nginx(*mounts), depend_on_web)]
    return [*map(from_file, specs), from_file(app("worker", *mounts))]


@pytest.mark.parametrize("name", ["web", "proxy"])
def test_service_without_a_domain_gets_the_line_once(name: str) -> None:
    project = Project(*behind_nginx())
    assert project.redeploy() == ""
    (warning,) = project.update(name).splitlines()
    assert warning.startswith(f"An update of g_{name} stops the old container first")
    assert warning.endswith("add `deploy: {update_config: {order: start-first}}`.")
    assert project.list_states(name) == STOPS_FIRST
    project.pass_time(12)
    assert project.update(name) == ""


def test_line_for_a_writer_names_the_label_that_it_needs() -> None:
    web = from_file(app("web"))
    web.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="uploads", target="/u")
    warning = Project(web, from_file(nginx())).update("web")
    assert "start-first}}`. That is refused for a service that writes to a volume" in warning
    assert "because it destroys a database. If the program can share its files, add" in warning


def test_service_next_to_a_proxy_without_depends_on_gets_it() -> None:
    project = Project(from_file(app("web")), from_file(nginx()))
    assert "{order: start-first}" in project.update()


def test_line_is_only_for_a_file_and_without_a_domain() -> None:
    assert Project(nginx()).update("proxy") == ""
    (warning,) = Project(from_file(changed(site("own:/d"), publish))).update().splitlines()
    assert "interrupts" in warning


def test_worker_and_named_order_get_no_line() -> None:
    web, *others = behind_nginx()
    project = Project(changed(web, name_stop_first), *others)
    assert (project.update("worker"), project.update("web")) == ("", "")


@pytest.mark.parametrize("name", ["web", "proxy"])
def test_named_order_starts_first_on_shareable_data(name: str) -> None:
    web, proxy, worker = behind_nginx("up:/d")
    allow_sharing(web)
    project = Project(changed(web, name_start_first), changed(proxy, name_start_first), worker)
    assert (project.update(name), project.list_states(name)) == ("", STARTS_FIRST)
    old, new = project.tasks(project.store.service_by_name(f"g_{name}").id)
    assert (new.node_id, new.must_be_ready) == (old.node_id, True)


def test_advice_to_share_files_excludes_databases() -> None:
    advice = "and no database, add swarm.volumes.multi-writer=true to deploy.labels."
    assert advice in Project(site("own:/d")).update()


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


def test_task_without_a_file_or_a_domain_starts_as_in_swarm() -> None:
    project = Project(changed(app("web", check="true"), name_start_first))
    project.update()
    assert [task.must_be_ready for task in project.store.tasks() if task.by_update] == [False]


def test_previews_task_must_be_ready_like_a_sites() -> None:
    web = changed(app("web", check="true"), name_start_first)
    web.unserved_domains.add(name="shop.example.com", port=80)
    project = Project(web)
    project.update()
    assert [task.must_be_ready for task in project.store.tasks() if task.by_update] == [True]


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
