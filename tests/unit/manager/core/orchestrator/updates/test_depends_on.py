"""A new service's tasks wait until its `depends_on` services are ready."""

import random

import pytest

from swarm import api
from swarm.manager.core.orchestrator.updates.depends_on import (
    unmet_dependencies,
)
from swarm.manager.core.planning.explanation import explain
from swarm.model.messages import copy_with
from tests.support.sweeps import sample


def create_held(cluster, name, needs, condition=api.DEPENDENCY_CONDITION_STARTED, spec=None):
    """Create a service that waits for dependencies, as a stack deployment does."""
    spec = spec or cluster.spec()
    spec.depends_on.extend(
        api.ServiceDependency(service_name=other, condition=condition) for other in needs
    )

    def write(draft):
        with draft.group("service"):
            draft.create(
                api.Service(id=name, name=name, revision=1, task_revision=1, held=bool(needs))
            )
            draft.create(
                api.ServiceRevision(
                    id=f"{name}.1", service_id=name, revision=1, spec=spec, who="user"
                )
            )

    cluster.propose(write)


def test_service_waits_until_all_dependency_tasks_run(cluster):
    create_held(cluster, "db", [], spec=cluster.spec(2))
    create_held(cluster, "web", ["db"])
    first, second = cluster.tasks("db")
    assert not cluster.tasks("web")
    cluster.report(first, api.TASK_STATE_RUNNING)
    assert not cluster.tasks("web")
    cluster.report(second, api.TASK_STATE_RUNNING)
    assert len(cluster.live("web")) == 1
    assert not cluster.store.service("web").held


def test_dependency_is_awaited_only_once(cluster):
    create_held(cluster, "db", [])
    create_held(cluster, "web", ["db"])
    cluster.obey()
    assert len(cluster.running("web")) == 1
    cluster.report(cluster.running("db")[0], api.TASK_STATE_FAILED)
    cluster.scale("web", 3)
    assert len(cluster.live("web")) == 3


def test_dependency_chain_starts_in_order(cluster):
    create_held(cluster, "db", [])
    create_held(cluster, "api", ["db"], api.DEPENDENCY_CONDITION_HEALTHY)
    create_held(cluster, "web", ["api"], api.DEPENDENCY_CONDITION_HEALTHY)
    assert [len(cluster.tasks(n)) for n in ("db", "api", "web")] == [1, 0, 0]
    cluster.report(cluster.tasks("db")[0], api.TASK_STATE_RUNNING)
    assert [len(cluster.tasks(n)) for n in ("db", "api", "web")] == [1, 1, 0]
    cluster.obey()
    assert len(cluster.running("web")) == 1


def test_only_service_healthy_waits_for_advisory_health(cluster):
    spec = cluster.spec()
    spec.task.container.health_is_advisory = True
    create_held(cluster, "db", [], spec=spec)
    create_held(cluster, "api", ["db"])
    create_held(cluster, "web", ["db"], api.DEPENDENCY_CONDITION_HEALTHY)
    (db,) = cluster.tasks("db")
    for number, health in enumerate(("starting", "unhealthy", "healthy")):
        cluster.report(db, api.TASK_STATE_RUNNING, cluster.now_ns + number, health)
        assert cluster.tasks("api")
        assert bool(cluster.tasks("web")) == (health == "healthy")


@pytest.mark.parametrize("kind", ["job", "service"])
def test_completion_of_a_dependency_is_awaited(cluster, kind):
    spec = cluster.spec(restart=api.RestartPolicy(condition=api.RESTART_CONDITION_NONE))
    if kind == "job":
        spec.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=1))
    create_held(cluster, "migrate", [], spec=spec)
    create_held(cluster, "web", ["migrate"], api.DEPENDENCY_CONDITION_COMPLETED)
    (task,) = cluster.tasks("migrate")
    cluster.report(task, api.TASK_STATE_RUNNING)
    assert not cluster.tasks("web")
    cluster.report(cluster.store.task(task.id), api.TASK_STATE_COMPLETE)
    assert len(cluster.live("web")) == 1


def test_a_global_job_has_to_complete_on_every_node(cluster):
    spec = cluster.spec()
    spec.global_job.CopyFrom(api.GlobalJob())
    create_held(cluster, "migrate", [], spec=spec)
    create_held(cluster, "web", ["migrate"], api.DEPENDENCY_CONDITION_COMPLETED)
    for task in cluster.tasks("migrate"):
        assert not cluster.tasks("web")
        cluster.report(task, api.TASK_STATE_COMPLETE)
    assert cluster.tasks("web")


def test_failure_does_not_count_as_completion(cluster):
    spec = cluster.spec(restart=api.RestartPolicy(condition=api.RESTART_CONDITION_NONE))
    create_held(cluster, "migrate", [], spec=spec)
    create_held(cluster, "web", ["migrate"], api.DEPENDENCY_CONDITION_COMPLETED)
    cluster.report(cluster.tasks("migrate")[0], api.TASK_STATE_FAILED)
    assert not cluster.tasks("web")
    answer = explain(cluster.store, api.ExplainRequest(service="web"), cluster.now_ns)
    assert answer.waits_for == ["migrate to complete"]
    assert [unmet.service_name for unmet in answer.unmet_dependencies] == ["migrate"]
    assert not explain(
        cluster.store, api.ExplainRequest(service="migrate"), cluster.now_ns
    ).waits_for


@pytest.mark.parametrize(
    ("condition", "cause", "starts"),
    [
        (api.DEPENDENCY_CONDITION_STARTED, api.TASK_CAUSE_OTHER, True),
        (api.DEPENDENCY_CONDITION_STARTED, api.TASK_CAUSE_START, False),
        (api.DEPENDENCY_CONDITION_HEALTHY, api.TASK_CAUSE_OTHER, False),
    ],
)
def test_dependency_that_exits_is_started_but_not_healthy(condition, cause, starts, cluster):
    create_held(cluster, "db", [])
    create_held(cluster, "web", ["db"], condition)
    task = copy_with(cluster.tasks("db")[0])
    task.status.state, task.status.cause = api.TASK_STATE_FAILED, cause
    task.status.container.exit_code = 127

    def write(draft):
        with draft.group("status"):
            draft.replace(task)

    cluster.propose(write)
    assert bool(cluster.tasks("web")) == starts


def test_a_global_service_is_held_on_every_node(cluster):
    create_held(cluster, "db", [])
    create_held(cluster, "agent", ["db"], spec=cluster.spec(None))
    cluster.add_node("d")
    assert not cluster.tasks("agent")
    cluster.report(cluster.tasks("db")[0], api.TASK_STATE_RUNNING)
    assert len(cluster.live("agent")) == 4


def test_new_leader_keeps_waiting_for_dependencies(cluster):
    create_held(cluster, "db", [])
    create_held(cluster, "web", ["db"], spec=cluster.spec(0))
    create_held(cluster, "www", ["db"])
    cluster.fail_over()
    cluster.run()
    assert cluster.store.service("www").held
    cluster.report(cluster.tasks("db")[0], api.TASK_STATE_RUNNING)
    assert len(cluster.live("www")) == 1
    assert not cluster.store.service("web").held


def test_dependency_started_during_failover_is_noticed(cluster):
    create_held(cluster, "db", [])
    create_held(cluster, "web", ["db"])
    cluster.slow = True
    cluster.report(cluster.tasks("db")[0], api.TASK_STATE_RUNNING)
    cluster.fail_over()
    cluster.run()
    assert len(cluster.live("web")) == 1


def test_a_service_that_is_removed_is_not_waited_for(cluster):
    create_held(cluster, "db", [])
    create_held(cluster, "web", ["db"])
    cluster.remove_service("db")
    assert len(cluster.live("web")) == 1


def test_dependency_with_zero_replicas_is_not_awaited(cluster):
    create_held(cluster, "db", [], spec=cluster.spec(0))
    create_held(cluster, "web", ["db"])
    assert len(cluster.live("web")) == 1


@pytest.mark.parametrize("goes", ["remove_node", "drain"])
def test_task_on_drained_or_removed_node_is_not_awaited(cluster, goes):
    """The dependency is a global service whose task never started on the departing node."""
    create_held(cluster, "db", [], spec=cluster.spec(None))
    create_held(cluster, "web", ["db"])
    for task in cluster.tasks("db"):
        if task.node_id != "c":
            cluster.report(task, api.TASK_STATE_RUNNING)
    assert cluster.store.service("web").held
    if goes == "drain":
        cluster.set_availability("c", api.NODE_AVAILABILITY_DRAIN)
    else:
        cluster.remove_node("c")
    assert len(cluster.live("web")) == 1


@pytest.mark.parametrize("seed", sample(range(60)))
def test_start_order_holds_under_random_failures(new_cluster, seed):
    """Services start in dependency order despite random task failures and leader changes."""
    rng = random.Random(seed)
    cluster = new_cluster(seed)
    for node in "ab":
        cluster.add_node(node)
    names = [f"s{number}" for number in range(6)]
    for number, name in enumerate(names):
        needs = rng.sample(names[:number], rng.randint(0, min(number, 2)))
        create_held(cluster, name, needs, spec=cluster.spec(rng.choice([0, 1, 3, None])))
    for _ in range(40):
        held = {n for n in names if (s := cluster.store.service(n)) is not None and s.held}
        unready = {
            n for n in held if any(unmet_dependencies(cluster.store, cluster.store.service(n)))
        }
        assert not [n for n in held if cluster.tasks(n)]
        assert held == unready, "who can start is let go at once"
        tasks = [task for name in names for task in cluster.live(name) if task.node_id]
        match rng.randint(0, 9):
            case 0:
                cluster.fail_over()
                cluster.run()
            case 1 if tasks:
                cluster.report(rng.choice(tasks), api.TASK_STATE_FAILED)
            case 2:
                cluster.pass_time(6)
            case _ if tasks:
                task = rng.choice(tasks)
                if task.status.state < api.TASK_STATE_RUNNING:
                    cluster.report(task, api.TASK_STATE_RUNNING)
    cluster.pass_time(30)
    cluster.pass_time(30)
    assert not [name for name in names if cluster.store.service(name).held]


def test_job_has_started_when_one_of_its_tasks_runs(cluster):
    job = cluster.spec()
    job.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=3))
    create_held(cluster, "import", [], spec=job)
    create_held(cluster, "web", ["import"])
    assert not cluster.tasks("web")
    cluster.obey()
    assert cluster.running("web")


def test_global_dependency_without_a_node_is_awaited(cluster):
    nowhere = cluster.spec(None, placement={"constraints": ["node.labels.disk==ssd"]})
    create_held(cluster, "db", [], spec=nowhere)
    create_held(cluster, "web", ["db"])
    cluster.obey()
    assert not cluster.tasks("web")


def test_wait_passes_through_a_service_without_replicas(cluster):
    create_held(cluster, "db", [])
    create_held(cluster, "api", ["db"], spec=cluster.spec(0))
    create_held(cluster, "web", ["api"])
    assert not cluster.tasks("web")


def test_stopped_service_waits_again_when_it_is_started(cluster):
    create_held(cluster, "db", [])
    create_held(cluster, "web", ["db"])
    cluster.scale("web", 0)
    assert not explain(cluster.store, api.ExplainRequest(service="web"), cluster.now_ns).waits_for
    cluster.scale("web", 1)
    assert not cluster.tasks("web")


def test_each_run_of_a_job_waits_for_its_dependencies(cluster):
    job = cluster.spec()
    job.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=1))
    create_held(cluster, "db", [])
    create_held(cluster, "import", ["db"], api.DEPENDENCY_CONDITION_HEALTHY, job)
    cluster.obey()
    cluster.report(*cluster.running("db"), api.TASK_STATE_FAILED)
    cluster.update_service("import", job)
    assert cluster.store.service("import").held


def test_migration_that_was_removed_earlier_is_not_awaited(cluster):
    web = cluster.spec()
    create_held(cluster, "migrate", [], spec=cluster.spec(0))
    create_held(cluster, "web", ["migrate"], api.DEPENDENCY_CONDITION_COMPLETED, web)
    cluster.obey()
    cluster.remove_service("migrate")
    web.task.container.image = "two"
    cluster.update_service("web", web)
    cluster.obey()
    assert [task.revision for task in cluster.running("web")] == [2]


def test_earlier_failure_of_a_dependency_holds_no_update(cluster):
    web = cluster.spec()
    create_held(cluster, "db", [])
    create_held(cluster, "web", ["db"], spec=web)
    cluster.obey()
    cluster.update_service("db", cluster.spec(image="broken"))
    cluster.report(*cluster.live("db"), api.TASK_STATE_REJECTED)
    cluster.pass_time(10)
    web.task.container.image = "two"
    cluster.update_service("web", web)
    cluster.obey()
    assert [task.revision for task in cluster.running("web")] == [2]


@pytest.mark.parametrize("is_paused", [False, True])
def test_scaling_during_an_update_begins_no_wait(cluster, is_paused):
    web = cluster.spec(2)
    create_held(cluster, "db", [])
    create_held(cluster, "web", ["db"], api.DEPENDENCY_CONDITION_HEALTHY, web)
    cluster.obey()
    web.task.container.image = "two"
    cluster.update_service("web", web)
    if is_paused:
        cluster.report(cluster.tasks("web")[-1], api.TASK_STATE_REJECTED)
    cluster.report(*cluster.running("db"), api.TASK_STATE_FAILED)
    cluster.scale("web", 3)
    assert not cluster.store.service("web").held


def test_awaited_service_that_always_restarts_can_pause(cluster):
    always = {"condition": api.RESTART_CONDITION_ANY}
    create_held(cluster, "db", [], spec=cluster.spec(restart=always))
    create_held(cluster, "web", ["db"], api.DEPENDENCY_CONDITION_COMPLETED)
    cluster.obey()
    cluster.update_service("db", cluster.spec(image="broken", restart=always))
    cluster.report(*cluster.live("db"), api.TASK_STATE_REJECTED)
    assert cluster.store.service("db").update.state == api.UPDATE_STATE_PAUSED
