"""Tests that `--plan` correctly predicts started, stopped and pending tasks."""

import random
import re
from collections import Counter

import pytest

from swarm import api
from swarm.cli.service.port_flag import parse_publish
from swarm.manager.core.controlapi.cluster import node as validate_node
from swarm.manager.core.controlapi.services import service as validate
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.plan import plan
from swarm.manager.core.store import RandomIds, Store
from swarm.model.services.defaults import with_defaults
from swarm.model.services.tasks import is_desired_running
from tests.support.cores.data_cluster import db
from tests.support.sweeps import sample

CPU = 1_000_000_000


def plan_of(cluster, *changes: api.PlannedChange) -> api.PlanResponse:
    """Return the plan for the changes, and assert that the store wasn't modified."""
    digest = cluster.store.snapshot(0, 0, api.ConfState()).rows
    before = [[row.SerializeToString() for row in rows] for rows in digest]
    copy = Store.from_image(cluster.store.snapshot(0, 0, api.ConfState()))
    answer = plan(copy, changes, RandomIds(random.Random("plan").getrandbits), cluster.now_ns)
    after = cluster.store.snapshot(0, 0, api.ConfState()).rows
    assert [[row.SerializeToString() for row in rows] for rows in after] == before
    cluster.store.check()
    return answer


def new(name: str, spec: api.ServiceSpec) -> api.PlannedChange:
    spec.annotations.name = name
    return api.PlannedChange(create_service=api.CreateServiceRequest(spec=spec))


def make(cluster, name: str, spec: api.ServiceSpec) -> None:
    """Create a service with Docker's defaults filled in."""
    spec.annotations.name = name
    cluster.create_service(name, with_defaults(spec))


def changed(cluster, name: str, **fields) -> api.PlannedChange:
    service = cluster.store.service(name)
    spec = api.ServiceSpec()
    spec.CopyFrom(cluster.store.spec(name, service.revision))
    spec.annotations.name = service.name
    if "replicas" in fields:
        spec.replicated.replicas = fields["replicas"]
    if "image" in fields:
        spec.task.container.image = fields["image"]
    return api.PlannedChange(
        update_service=api.UpdateServiceRequest(
            service_id=name, version=service.meta.version, spec=spec
        )
    )


def drained(cluster, name: str) -> api.PlannedChange:
    node = cluster.store.node(name)
    request = api.UpdateNodeRequest(node_id=name, version=node.meta.version, spec=node.spec)
    request.spec.availability = api.NODE_AVAILABILITY_DRAIN
    return api.PlannedChange(update_node=request)


def places(tasks) -> Counter:
    return Counter((task.service_name, task.slot, task.hostname) for task in tasks)


def needing(cpus: float, **placement) -> dict:
    reserved = api.Resources(nano_cpus=int(cpus * CPU))
    return {
        "resources": api.ResourceRequirements(reservations=reserved),
        "placement": api.Placement(**placement),
    }


def test_a_new_service(cluster) -> None:
    answer = plan_of(cluster, new("web", cluster.spec(3)))
    assert answer.index == cluster.store.store_version
    assert places(answer.started) == Counter([("web", 1, "a"), ("web", 2, "b"), ("web", 3, "c")])
    (planned,) = answer.objects
    assert (planned.id, planned.name, planned.HasField("old_service")) == ("", "web", False)
    assert planned.new_service.task.restart.delay_ns == 5 * CPU, "defaults are filled in"
    assert not answer.stopped
    assert not answer.waiting
    assert not answer.cut_off


def test_plan_lists_a_rejection_reason_for_every_node(cluster) -> None:
    make(cluster, "db", cluster.spec(1, **needing(3.5, constraints=["node.hostname==b"])))
    cluster.obey()
    cluster.change_node("c", lambda node: setattr(node.spec, "availability", 1))
    answer = plan_of(cluster, new("web", cluster.spec(4, **needing(2))))
    assert places(answer.started) == Counter([("web", 1, "a"), ("web", 2, "a")])
    (waiting,) = answer.waiting
    assert (waiting.service_name, waiting.tasks, waiting.slots[:]) == ("web", 2, [3, 4])
    assert [(refusal.hostname, refusal.reason) for refusal in waiting.refusals] == [
        ("a", "has no room for 2 CPUs (0 free)"),
        ("b", "has no room for 2 CPUs (0.5 free)"),
        ("c", "is paused"),
    ]


def publishing(cluster, *texts: str) -> api.ServiceSpec:
    spec = cluster.spec(1)
    spec.endpoint.ports.extend(port for text in texts for port in parse_publish(text))
    return spec


@pytest.mark.parametrize(
    ("ports", "named"),
    [
        (["53:53/udp", "8000-8002:80-82", "0.0.0.0:6379:6379"], "8000-8002, 6379, 53/udp"),
        (["published=90,target=80,mode=host", "8.8.8.8:91:80"], "90, 91"),
        (["80"], r"3\d{4}"),
        (["target=80,mode=host"], "a random port for 80"),
        (["127.0.0.1:90:80", "[::1]:91:80", "10.0.0.1:92:80"], ""),
    ],
)
def test_plan_names_the_open_ports(cluster, ports: list[str], named: str) -> None:
    warnings = plan_of(cluster, new("web", publishing(cluster, *ports))).warnings
    assert len(warnings) == bool(named)
    assert all(re.search(rf"ufw: {named} \(web\)\. ", text) for text in warnings)


def test_open_ports_of_a_stack_share_one_line(cluster) -> None:
    request = api.DeployStackRequest(name="traefik")
    for name, port in (("traefik", "443:443"), ("db", "5432:5432"), ("cache", "6379:6379")):
        request.services.append(publishing(cluster, port))
        request.services[-1].annotations.name = f"traefik_{name}"
    [warning] = plan_of(cluster, api.PlannedChange(deploy_stack=request)).warnings
    assert "ufw: 6379 (traefik_cache), 5432 (traefik_db). " in warning


def test_update_names_ports_only_if_they_change(cluster) -> None:
    make(cluster, "web", publishing(cluster, "90:80"))
    change = changed(cluster, "web", replicas=2)
    assert not plan_of(cluster, change).warnings
    change.update_service.spec.endpoint.ports[0].published_port = 91
    assert "ufw: 91 (web)" in plan_of(cluster, change).warnings[-1]


def test_plan_covers_the_whole_update(cluster) -> None:
    make(cluster, "web", cluster.spec(3))
    cluster.obey()
    answer = plan_of(cluster, changed(cluster, "web", image="nginx:2"))
    assert (answer.tasks_started, answer.tasks_stopped) == (3, 3)
    assert answer.objects[0].old_service.task.container.image == "nginx"
    assert answer.objects[0].new_service.task.container.image == "nginx:2"


def test_unchanged_spec_gives_an_empty_plan(cluster) -> None:
    make(cluster, "web", cluster.spec(3))
    cluster.obey()
    answer = plan_of(cluster, changed(cluster, "web"))
    assert answer.objects[0].old_service == answer.objects[0].new_service
    assert (answer.tasks_started, answer.tasks_stopped, len(answer.waiting)) == (0, 0, 0)


def test_services_in_one_plan_compete_for_resources(cluster) -> None:
    first = new("one", cluster.spec(3, **needing(3)))
    second = new("two", cluster.spec(1, **needing(3)))
    answer = plan_of(cluster, first, second)
    assert [waiting.service_name for waiting in answer.waiting] == ["two"]
    with pytest.raises(InvalidRequest, match="one"):
        plan_of(cluster, first, new("one", cluster.spec(1)))


def test_freed_resources_go_to_waiting_tasks(cluster) -> None:
    make(cluster, "big", cluster.spec(3, **needing(4)))
    make(cluster, "late", cluster.spec(1, **needing(2)))
    cluster.obey()
    answer = plan_of(cluster, changed(cluster, "big", replicas=2))
    assert places(answer.stopped) == Counter([("big", 3, "c")])
    assert places(answer.started) == Counter([("late", 1, "c")])
    remove = api.PlannedChange(remove_service=api.RemoveServiceRequest(reference="big"))
    answer = plan_of(cluster, remove)
    assert answer.tasks_stopped == 3
    assert not answer.objects[0].HasField("new_service")
    assert (answer.objects[0].id, answer.objects[0].name) == ("big", "big")


def test_plan_omits_unrelated_work_in_progress(cluster) -> None:
    make(cluster, "other", cluster.spec(2))
    cluster.obey()
    cluster.update_service("other", cluster.spec(2, image="nginx:2"))
    make(cluster, "flaky", cluster.spec(1))
    cluster.obey(1)
    for task in cluster.tasks("flaky"):
        cluster.report(task, api.TASK_STATE_FAILED)
    answer = plan_of(cluster, new("web", cluster.spec(1)))
    assert {task.service_name for task in answer.started} == {"web"}
    assert not answer.stopped


def test_a_job_is_planned_to_its_last_completion(cluster) -> None:
    spec = cluster.spec()
    spec.replicated_job.total_completions = 5
    spec.replicated_job.max_concurrent = 2
    answer = plan_of(cluster, new("job", spec))
    assert answer.tasks_started == 5


def test_plan_of_a_repaired_job_starts_its_dependents(cluster) -> None:
    job, web = cluster.spec(), cluster.spec()
    job.task.restart.condition = api.RESTART_CONDITION_NONE
    web.depends_on.add(service_name="job", condition=api.DEPENDENCY_CONDITION_COMPLETED)
    web.annotations.name = "web"
    make(cluster, "job", job)
    cluster.apply([validate.create(cluster.store, web, cluster.ids, "me")])
    cluster.fail_over()
    cluster.obey()
    cluster.report(cluster.running("job")[0], api.TASK_STATE_FAILED)
    answer = plan_of(cluster, changed(cluster, "job", image="nginx:2"))
    assert [task.service_name for task in answer.started] == ["job", "web"]


def test_plan_from_a_stale_read_is_rejected(cluster) -> None:
    make(cluster, "web", cluster.spec(1))
    change = changed(cluster, "web", replicas=2)
    seen = cluster.store.store_version
    cluster.scale("web", 3)
    with pytest.raises(InvalidRequest, match="somebody else has changed service web"):
        plan_of(cluster, change)
    change = changed(cluster, "web", replicas=2)
    change.update_service.check_index = seen
    with pytest.raises(InvalidRequest, match=f"since --check-index {seen}"):
        plan_of(cluster, change)


def test_plan_of_a_drain_lists_only_newly_waiting_tasks(cluster) -> None:
    make(cluster, "web", cluster.spec(3, **needing(4)))
    make(cluster, "huge", cluster.spec(1, **needing(5)))
    cluster.obey()
    change = drained(cluster, "a")
    answer = plan_of(cluster, change, change)
    assert [group.service_name for group in answer.waiting] == ["web"]
    (node,) = answer.objects
    assert (node.old_node, node.new_node) == (cluster.store.node("a").spec, change.update_node.spec)
    (group,) = plan_of(cluster, changed(cluster, "huge", replicas=2)).waiting
    assert (group.service_name, group.tasks) == ("huge", 2)
    change.update_node.check_index = 1
    with pytest.raises(InvalidRequest, match="since --check-index 1"):
        plan_of(cluster, change)


@pytest.mark.parametrize(
    ("source", "drain", "warning"),
    [
        ("data", None, "It stops until a is active again. To take the volume along"),
        ("data", {}, "It keeps running. To take the volume along"),
        ("data", {"move_volumes": True}, None),
        ("/srv", {"move_volumes": True}, "It keeps running. Bind mounts aren't copied."),
    ],
)
def test_plan_of_a_drain_warns_of_data_that_stays(cluster, source, drain, warning) -> None:
    cluster.unnamed_data["db"] = [source] if source.startswith("/") else []
    make(cluster, "db", db(f"{source}:/d"))
    cluster.obey()
    change = drained(cluster, "a")
    if drain is not None:
        change.update_node.spec.MergeFrom(api.NodeSpec(drain={"max_unavailable": 1, **drain}))
    found = plan_of(cluster, change).warnings
    assert [warning in text for text in found] == ([True] if warning else [])
    change.update_node.spec.availability = api.NODE_AVAILABILITY_PAUSE
    assert not plan_of(cluster, change).warnings


def test_plan_of_a_rollback_shows_the_earlier_spec(cluster) -> None:
    make(cluster, "web", cluster.spec(1))
    commit(cluster, changed(cluster, "web", image="nginx:2"))
    change = api.PlannedChange(update_service={"service_id": "web", "rollback": True})
    assert plan_of(cluster, change).objects[0].new_service.task.container.image == "nginx"


def test_plan_that_nobody_waits_for_is_cut_off(cluster) -> None:
    changes = [new("web", cluster.spec(1))]
    answer = plan(cluster.store, changes, cluster.ids, cluster.now_ns, lambda: False)
    assert (answer.cut_off, answer.tasks_started) == (True, 0)


def test_a_large_update_takes_few_turns(new_cluster) -> None:
    cluster = new_cluster()
    for number in range(10):
        cluster.add_node(f"n{number}", cpus=100)
    make(cluster, "web", cluster.spec(120))
    cluster.obey()
    answer = plan_of(cluster, changed(cluster, "web", image="nginx:2"))
    assert (answer.tasks_started, answer.tasks_stopped, answer.cut_off) == (120, 120, False)


@pytest.mark.parametrize("seed", sample(range(40)))
def test_plans_match_the_real_outcome(new_cluster, seed: int) -> None:
    """Applying a change gives the planned result.

    Workers act one at a time here, because placement in parallel updates depends on timing.
    """
    chance = random.Random(seed)
    cluster = new_cluster(seed)
    for name in "abcde"[: chance.randint(2, 5)]:
        cluster.add_node(name, cpus=chance.choice([8, 12]))
    for name in ("web", "db", "log"):
        replicas = chance.choice([1, 2, 4, 6]) if name != "log" else None
        spec = cluster.spec(replicas, **needing(chance.choice([0, 0.5, 1])))
        order = chance.choice([0, api.UPDATE_ORDER_START_FIRST])
        spec.update.CopyFrom(api.UpdateConfig(parallelism=1, order=order))
        make(cluster, name, spec)
    cluster.pass_time(10)
    match chance.randrange(4):
        case 0:
            change = changed(cluster, "web", replicas=chance.randint(0, 9))
        case 1:
            change = changed(cluster, chance.choice(["web", "log"]), image="nginx:2")
        case 2:
            change = drained(cluster, "a")
        case _:
            change = new("more", cluster.spec(chance.randint(1, 9), **needing(3)))
    assert not cluster.store.tasks_unassigned()
    answer = plan_of(cluster, change)
    before = {task.id: task for task in cluster.store.tasks()}
    commit(cluster, change)
    seen: dict = {}
    for _ in range(60):
        cluster.pass_time(1)
        seen |= {task.id: task for task in cluster.store.tasks() if is_placed(task)}
    started = Counter(
        (t.service_name, t.slot, t.node_id)
        for key, t in seen.items()
        if key not in before or not is_placed(before[key])
    )
    assert places(answer.started) == started
    live = {task.id for service in cluster.store.services() for task in cluster.running(service.id)}
    stopped = Counter(
        (t.service_name, t.slot, t.node_id)
        for key, t in before.items()
        if key not in live and is_desired_running(t) and t.status.state == api.TASK_STATE_RUNNING
    )
    assert places(answer.stopped) == stopped
    waiting: Counter = Counter()
    for group in answer.waiting:
        waiting[group.service_name] += group.tasks
    assert waiting == Counter(
        task.service_name
        for task in cluster.store.tasks_unassigned()
        if task.id not in before or task.service_id == change.update_service.service_id
    )


def is_placed(task: api.Task) -> bool:
    return task.status.state >= api.TASK_STATE_ASSIGNED


def commit(cluster, change: api.PlannedChange) -> None:
    store = cluster.store
    match change.WhichOneof("kind"):
        case "create_service":
            transaction = validate.create(store, change.create_service.spec, cluster.ids, "user")
        case "update_service":
            asked = change.update_service
            transaction = validate.update(
                store, asked.service_id, asked.version, asked.spec, "user"
            )
        case _:
            asked = change.update_node
            transaction = validate_node.update(
                store, asked.node_id, asked.version, asked.spec, (), "user"
            )
    assert isinstance(transaction, api.Transaction)
    applied = cluster.apply([transaction])
    assert applied.results[0].code == api.RESULT_OK
    cluster.commit(cluster.handle(applied.changes))


def test_plan_names_the_ports_of_each_change(cluster) -> None:
    changes = (new(f"web{port}", publishing(cluster, f"{port}:80")) for port in (90, 91))
    assert len(plan_of(cluster, *changes).warnings) == 2
