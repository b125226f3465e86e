"""The number of replicas follows the CPU time that the tasks use."""

import math
from collections import Counter

import pytest

from swarm import api
from swarm.manager.api.calls.views import service_view
from swarm.manager.core.alerts.problems import problems_of_service
from swarm.manager.core.controlapi.data import writers
from swarm.manager.core.controlapi.events.cluster_events import events_of
from swarm.manager.core.controlapi.services import service as validate
from swarm.manager.core.controlapi.warnings.services import find_warnings
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.explanation import explain
from swarm.model.docker.service import service_to_json
from swarm.model.services.autoscaling import warn_of_ignored_count
from tests.support.cores.small_cluster import SECOND, SmallCluster

LABELS = {"cpu": "0.2", "max": "8", "down-after": "60s"}


def spec_of(replicas: int = 1, image: str = "nginx", **labels: str) -> api.ServiceSpec:
    spec = SmallCluster.spec(replicas, image)
    spec.annotations.name = "web"
    for key, value in (LABELS | labels).items():
        if value:
            spec.annotations.labels[f"swarm.autoscale.{key}"] = value
    return spec


class Loaded(SmallCluster):
    """A cluster whose running tasks share a load. Tasks in `unheard` slots give no sample."""

    def __init__(self, spec: api.ServiceSpec | None = None) -> None:
        self.unheard: set[int] = set()
        self.events: list[api.ClusterEvent] = []
        # A task fails once it has run for this many seconds, and ends with this health status.
        self.lifetime_s, self.last_health = math.inf, ""
        # Each task uses one more CPU in its first seconds.
        self.start_s = 0
        self._used_ns = Counter[str]()
        super().__init__()
        self.add_node("a")
        transaction = validate.create(self.store, spec or spec_of(), self.ids, "user")
        self.key = transaction.changes[0].create.service.id
        self.request(transaction)

    def handle(self, changes=()):
        output = super().handle(changes)
        self.events += events_of(changes, self.store, ["service"])
        if output.to_measure:
            usages = [
                api.TaskUsage(
                    task_id=task.id,
                    node_id=task.node_id,
                    measured_at_ns=self.now_ns,
                    cpu_total_ns=self._used_ns[task.id],
                )
                for task in output.to_measure[self.key]
                if task.slot not in self.unheard
            ]
            self.reconciler.autoscaler.record_usages(output.to_measure, usages)
        return output

    def serve(self, cpus: float, seconds: int) -> list[int]:
        """Run under this load, and return each number of replicas that was seen."""
        counts = [self.count]
        for _ in range(seconds):
            for task in (tasks := self.running(self.key)):
                age_s = (self.now_ns - task.running_at_ns) / SECOND
                is_starting = age_s < self.start_s
                self._used_ns[task.id] += int((cpus / len(tasks) + is_starting) * SECOND)
                if age_s >= self.lifetime_s:
                    self.report(task, api.TASK_STATE_FAILED, health=self.last_health)
            self.pass_time(1)
            counts += [self.count] * (self.count != counts[-1])
        return counts

    def deploy(self, spec: api.ServiceSpec) -> None:
        self.request(validate.update(self.store, self.key, 0, spec, "user"))

    @property
    def count(self) -> int:
        return len(self.live(self.key))

    @property
    def row(self) -> api.Service:
        return self.store.service(self.key)


@pytest.fixture
def busy() -> Loaded:
    cluster = Loaded()
    assert cluster.serve(0.7, 200) == [1, 2, 4]
    return cluster


def test_scaling_writes_no_revision_and_says_why(busy: Loaded) -> None:
    assert busy.row.revision == 1
    said = (
        "Autoscaling chose 4 replicas, because its tasks used 0.70 CPUs, and each should use 0.2."
    )
    assert said in explain(busy.store, api.ExplainRequest(service="web"), busy.now_ns).note
    assert dict(busy.events[-1].attributes) == {
        "name": "web",
        "replicas.old": "2",
        "replicas.new": "4",
        "autoscaling": said,
    }
    shown = service_to_json(service_view(busy.row, busy.store), with_status=True)
    assert shown["Spec"]["Mode"]["Replicated"]["Replicas"] == 4
    assert shown["ServiceStatus"]["DesiredTasks"] == 4


def test_service_shrinks_only_after_down_after(busy: Loaded) -> None:
    assert busy.serve(0, 55) == [4]
    assert busy.serve(0, 40)[-1] == 1


def test_small_difference_and_short_peak_change_nothing(busy: Loaded) -> None:
    assert busy.serve(0.87, 120) == [4]
    assert (
        busy.serve(0.7, 15 + int(-busy.now % 15)) + busy.serve(3, 15) + busy.serve(0.7, 90)
        == [4] * 3
    )


def test_load_of_a_starting_task_is_ignored() -> None:
    cluster = Loaded()
    assert cluster.serve(2, 15) + cluster.serve(0.1, 90) == [1, 1]


@pytest.mark.parametrize(("lifetime_s", "health"), [(11, ""), (20, ""), (40, ""), (7, "unhealthy")])
def test_service_grows_if_its_replicas_die_from_the_load(lifetime_s: int, health: str) -> None:
    cluster = Loaded(spec_of(max="2"))
    cluster.lifetime_s, cluster.last_health = lifetime_s, health
    assert cluster.serve(1, 100) == [1, 2]
    assert cluster.row.needs_more_replicas


def test_service_settles_once_its_replicas_survive() -> None:
    cluster = Loaded()
    cluster.lifetime_s = 20
    assert cluster.serve(0.7, 120)[-1] >= 4
    cluster.lifetime_s = math.inf
    assert cluster.serve(0.7, 200)[-1] == 4


@pytest.mark.parametrize(("start_s", "lifetime_s"), [(8, 8), (10, 20)])
def test_service_that_crashes_without_load_keeps_its_size(start_s: int, lifetime_s: int) -> None:
    cluster = Loaded()
    cluster.start_s, cluster.lifetime_s = start_s, lifetime_s
    assert cluster.serve(0, 200) == [1]


def test_dying_replicas_remove_no_task(busy: Loaded) -> None:
    busy.lifetime_s = 20
    assert busy.serve(0.1, 200) == [4]


def test_failing_update_adds_no_task() -> None:
    cluster, spec = Loaded(), spec_of(image="nginx:2")
    spec.update.monitor_ns = 30 * SECOND
    cluster.deploy(spec)
    cluster.start_s = cluster.lifetime_s = 20
    assert cluster.serve(0, 150) == [1]


def test_silence_and_new_leader_remove_no_task(busy: Loaded) -> None:
    busy.unheard = {1, 2, 3, 4}
    assert busy.serve(0, 200) == [4]
    busy.unheard = set()
    busy.fail_over()
    assert busy.serve(0, 59) == [4]
    assert busy.serve(0, 30) == [4, 1]


def test_deployment_and_rollback_keep_the_count(busy: Loaded) -> None:
    busy.deploy(spec_of(3))
    assert busy.row.revision == 1
    busy.deploy(spec_of(image="nginx:2"))
    assert busy.serve(0.7, 100) == [4]
    busy.roll_back(busy.key)
    busy.pass_time(10)
    assert [task.revision for task in busy.live(busy.key)] == [1] * 4


def test_nothing_shrinks_during_an_update(busy: Loaded) -> None:
    spec = spec_of(image="nginx:2")
    spec.update.parallelism, spec.update.delay_ns = 1, 100 * SECOND
    busy.deploy(spec)
    assert busy.serve(0, 250) == [4]


def test_canary_counts_the_scaled_replicas(busy: Loaded) -> None:
    spec = spec_of(image="nginx:2")
    spec.annotations.labels["swarm.canary"] = "1"
    busy.deploy(spec)
    assert busy.serve(0, 100) == [4]
    assert busy.row.update.message.startswith("1 of 4 replicas")
    assert busy.serve(1.1, 100) == [4, 6]
    assert Counter(task.revision for task in busy.live(busy.key)) == {1: 5, 2: 1}
    assert busy.row.update.message.startswith("1 of 6 replicas")


def test_pending_task_stops_the_growth() -> None:
    spec = spec_of()
    spec.task.placement.max_replicas_per_node = 1
    assert Loaded(spec).serve(2, 200) == [1, 2]


def test_new_limits_zero_and_removed_labels_apply_immediately(busy: Loaded) -> None:
    for spec, count in [
        (spec_of(max="3"), 3),
        (spec_of(min="5"), 5),
        (spec_of(0), 0),
        (spec_of(7, min="2"), 2),
        (spec_of(6, **dict.fromkeys(LABELS, "")), 6),
        (spec_of(), 6),
    ]:
        busy.deploy(spec)
        assert busy.serve(0.7, 5) == [count]


def test_shortage_is_stored_until_the_load_drops() -> None:
    cluster = Loaded(spec_of(max="2"))
    cluster.serve(0.7, 150)
    (problem,) = problems_of_service(cluster.store, cluster.row, cluster.now_ns)
    assert problem.text.startswith("It needs more than 2 replicas")
    version = cluster.row.meta.version
    cluster.fail_over()
    cluster.serve(0.9, 60)
    assert cluster.row.meta.version == version
    cluster.serve(0.35, 30)
    assert not cluster.row.needs_more_replicas


def test_limit_below_the_target_gets_a_warning() -> None:
    spec = spec_of(cpu="0.5")
    spec.task.resources.limits.nano_cpus = 100_000_000
    assert "never grows" in find_warnings(SmallCluster().store, spec)[0]


def test_ignored_count_gets_a_warning() -> None:
    assert "swarm.autoscale.min" in warn_of_ignored_count(spec_of(3), 1)[0]
    assert not warn_of_ignored_count(spec_of(1), 1)
    assert not warn_of_ignored_count(spec_of(0))


@pytest.mark.parametrize(
    ("labels", "error"),
    [
        ({"max": ""}, "needs the label swarm.autoscale.max"),
        ({"cpu": ""}, "needs the label swarm.autoscale.cpu"),
        ({"mx": "3"}, "Did you mean swarm.autoscale.max"),
        ({"min": "9"}, "is higher than"),
        ({"min": "0"}, "from 1 to"),
        ({"cpu": "50%"}, "such as 0.5"),
        ({"cpu": "0"}, "at least 0.01"),
        ({"down-after": "25h"}, "at most 24h"),
    ],
)
def test_wrong_labels_are_refused(labels: dict[str, str], error: str) -> None:
    with pytest.raises(InvalidRequest, match=error):
        Loaded(spec_of(**labels))


def test_database_cannot_get_several_writers() -> None:
    plain, scaled = spec_of(**dict.fromkeys(LABELS, "")), spec_of()
    for spec in (plain, scaled):
        spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", target="/data")
    cluster = Loaded(plain)
    update = validate.update(cluster.store, cluster.key, 0, scaled, "user")
    with pytest.raises(InvalidRequest, match="can't have 8 replicas"):
        writers.check_transaction(cluster.store, update)


def test_higher_maximum_ends_a_shortage() -> None:
    cluster = Loaded(spec_of(max="2", **{"down-after": "2s"}))
    cluster.serve(0.8, 12)
    assert cluster.row.needs_more_replicas
    cluster.deploy(spec_of(max="4", **{"down-after": "2s"}))
    assert (cluster.row.needs_more_replicas, cluster.row.scaling_reason) == (False, "")
    assert cluster.serve(0.8, 6) == [2, 4]
