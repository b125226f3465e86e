"""A task's data allows some nodes and rules out others. A new dataset must suit its stack."""

import pytest

from swarm import api
from swarm.manager.core.scheduler import colocation, volume_affinity
from swarm.manager.core.scheduler.filters import Reason
from swarm.manager.core.scheduler.nodes import NodeSet
from swarm.model.services.settings import BACKUP, MULTI_WRITER, SHARED_VOLUMES
from tests.support.cores.data_cluster import as_job
from tests.support.cores.dataset_rows import (
    DOWN,
    dataset,
    generation,
    node,
    replica,
    service,
    stack,
    task,
    user,
    view_of,
    volume,
)

NEW, NEW_IN_EACH = service("new:/n"), service("new:/n", replicas=2)
FORKS = [{"id": "g2", "node_id": "b"}]
LOCK = api.Transfer(id="t", dataset_id="d", stops_tasks=True)
MOVING = {"availability": api.NODE_AVAILABILITY_DRAIN, "drain": {"move_volumes": True}}
OUTSIDE = node("b", description={"outside_volumes": ["new"]})
TARGET = api.BackupTarget(id="t", name="disk", node_id="a", is_default=True)


class Placing:
    """A task of the service `spec` in a cluster with these rows. A global task is for node a."""

    def __init__(self, spec: api.ServiceSpec, *rows, without: str = "") -> None:
        self.view, self.nodes = view_of(spec, *rows), NodeSet()
        for number, row in enumerate(self.view.nodes(), 1):
            row.number = number
            if row.id != without:
                self.nodes.put_node(row, (), self.view)
        self.task = task(slot=0 if spec.HasField("global_service") else 1)
        self.affinity = volume_affinity.affinity_of(self.view, self.nodes, self.task)

    def list_allowed(self) -> str:
        return "".join(sorted(self.affinity.select_nodes(self.nodes)))

    def find_rejection(self) -> Reason | None:
        return volume_affinity.rejection_on(self.view, self.nodes, self.task, self.affinity, "a")


def other(key: str, name: str, node_id: str = "b", **fields) -> api.Dataset:
    return dataset(volume(name), id=key, node_id=node_id, **fields)


def siblings(name: str, slot: int, node_id: str) -> api.Dataset:
    return other(f"s{slot}", name, node_id, owner=replica(slot))


@pytest.mark.parametrize(
    ("spec", "rows", "allowed"),
    [
        (NEW, [dataset()], "a"),
        (NEW, [dataset(node_id="")], "ab"),
        (NEW, [OUTSIDE], ""),
        (NEW, [dataset(forks=FORKS)], ""),
        (NEW, [dataset(forks=FORKS), other("e", "x")], "ab"),
        (NEW, [dataset(), OUTSIDE], ""),
        (service("data:/d"), [dataset(node_id=""), other("e", "data", owner=replica(0))], "ab"),
        (NEW_IN_EACH, [dataset()], "ab"),
        (NEW_IN_EACH, [siblings("new", 2, "a")], "b"),
        (service("x:/x", "y:/y", replicas=2), [siblings("x", 2, "a"), siblings("y", 3, "b")], ""),
        (service("new:/n", replicas=None), [other("e", "new")], "ab"),
        (service("/srv:/s"), [other("e", "/srv", owner=stack("h"))], "b"),
        (service("/srv:/s"), [other("e", "/srv", "removed", owner=stack("h")), dataset()], "ab"),
        (service("/srv:/s", "data:/d"), [other("e", "/srv", owner=stack("h")), dataset()], "a"),
    ],
)
def test_data_allows_only_nodes_on_which_nothing_is_lost(spec, rows, allowed: str) -> None:
    assert Placing(spec, *rows).list_allowed() == allowed


@pytest.mark.parametrize(
    ("spec", "rows", "restricts"),
    [
        (service(), [dataset()], None),
        (service("/var/run/docker.sock:/s:ro"), [], False),
        (service("data:/d"), [dataset(node_id="")], False),
        (service("data:/d:ro", replicas=None), [], False),
        (NEW, [OUTSIDE], True),
    ],
)
def test_only_existing_data_restricts_a_task(spec, rows, restricts: bool | None) -> None:
    affinity = Placing(spec, *rows).affinity
    assert (affinity and affinity.restricts) == restricts


def test_dataset_is_required_once_for_all_its_volumes() -> None:
    row = dataset(volume("x"), volume("y"))
    assert Placing(service("x:/x", "y:/y", "new:/n"), row).affinity.required == [[row]]


@pytest.mark.parametrize(
    ("spec", "rows", "reason"),
    [
        (NEW, [dataset(), LOCK], Reason.TRANSFER),
        (NEW, [dataset(node_id=""), LOCK], Reason.TRANSFER),
        (NEW, [dataset(node_id="b"), other("e", "x", "a"), LOCK], None),
        (NEW_IN_EACH, [dataset(), LOCK], None),
        (NEW, [OUTSIDE], Reason.DATA_IN_DOUBT),
        (service("data:/d:ro", replicas=None), [dataset(forks=FORKS)], Reason.DATA_IN_DOUBT),
        (
            service("data:/d:ro", replicas=None),
            [dataset(generation=generation(incarnation=1))],
            Reason.DATA_IN_DOUBT,
        ),
        (service("data:/d"), [dataset(), node("a", spec=MOVING)], None),
        (
            service("data:/d"),
            [dataset(), node("a", spec=MOVING, status=DOWN)],
            Reason.NOT_AVAILABLE,
        ),
        (
            service("data:/d", replicas=None),
            [dataset(), node("a", spec=MOVING)],
            Reason.NOT_AVAILABLE,
        ),
    ],
)
def test_node_rejects_a_task_while_its_data_isnt_ready(spec, rows, reason) -> None:
    assert Placing(spec, *rows).find_rejection() == reason


def pinned_to_b(spec: api.ServiceSpec) -> api.ServiceSpec:
    spec.task.placement.constraints.append("node.hostname==b")
    return spec


@pytest.mark.parametrize(
    ("spec", "rows", "groups"),
    [
        (NEW, [], [["g_files", "g_reader"], ["g_reader"]]),
        (NEW_IN_EACH, [], []),
        (NEW_IN_EACH, [dataset(volume("new", user()), node_id="")], []),
        # The stack's data is on a node that doesn't suit the task, so it is split anyway.
        (pinned_to_b(service("new:/n")), [dataset()], [["g_reader"]]),
        (service("new:/n", replicas=None), [], []),
    ],
)
def test_only_the_first_common_volume_must_suit_the_stack(spec, rows, groups) -> None:
    others = service("files:/f", name="g_files"), service("new:/n:ro", name="g_reader")
    affinity = Placing(spec, *others, service(name="g_web"), *rows).affinity
    assert [sorted(group) for group in affinity.groups] == groups


@pytest.mark.parametrize(
    ("spec", "is_common"),
    [
        (service("/u"), True),
        (as_job(service("/u")), False),
        (service("/srv:/s"), False),
        (service("data:/d", labels={SHARED_VOLUMES.label: "data"}), False),
        (service("data:/d", replicas=None), False),
        (service("data:/d", replicas=2), False),
        (service("data:/d:ro", replicas=2), True),
        (service("data:/d", replicas=2, labels={MULTI_WRITER.label: "true"}), True),
    ],
)
def test_stacks_dataset_has_volumes_that_replicas_share(spec, is_common: bool) -> None:
    assert colocation.has_common_data(spec) == is_common


@pytest.mark.parametrize(
    ("spec", "rows", "without", "node_id"),
    [
        (NEW, [], "", "a"),
        (NEW, [], "a", ""),
        (NEW, [TARGET], "", ""),
        (NEW, [TARGET], "b", "a"),
        (service("new:/n", replicas=None), [TARGET], "", "a"),
        (service("/var/run/docker.sock:/s:ro"), [TARGET], "", "a"),
        (NEW, [TARGET, service(name="g_web", labels={BACKUP.label: "offsite"})], "", "a"),
        (NEW, [pinned_to_b(service("files:/f", name="g_files"))], "", ""),
        (NEW, [other("c", "x"), dataset()], "", "a"),
        (service("x:/x", "data:/d"), [other("e", "x"), dataset()], "", "b"),
    ],
)
def test_started_task_keeps_its_node_if_that_suits_its_data(spec, rows, without, node_id) -> None:
    placing = Placing(spec, *rows, without=without)
    chosen = volume_affinity.choose_for_started(placing.nodes, placing.task, placing.affinity)
    assert chosen == node_id


def demanding(name: str, **task_spec) -> api.ServiceSpec:
    spec = service(f"{name}:/d", name=name)
    spec.task.MergeFrom(api.TaskSpec(**task_spec))
    return spec


def machine(key: str, **fields) -> api.Node:
    platform = {"os": "linux", "architecture": "amd64"}
    description = {"platform": platform, "resources": {"memory_bytes": 100}}
    return node(key, description=description, **fields)


BIG = {"resources": {"reservations": {"memory_bytes": 60}}}


@pytest.mark.parametrize(
    ("later", "is_running", "node_id"),
    [
        ({}, False, "a"),
        (BIG, False, ""),
        ({"resources": {"reservations": {"memory_bytes": 40}}}, True, "a"),
        ({"placement": {"platforms": [{"os": "linux", "architecture": "arm64"}]}}, False, ""),
    ],
)
def test_first_volume_stays_only_if_its_whole_stack_fits(later, is_running, node_id: str) -> None:
    placing = Placing(demanding("g_db", **BIG), demanding("g_web", **later), machine("a"))
    if is_running:
        placing.nodes.put_task(task("g_web", id="web"), placing.view)
    chosen = volume_affinity.choose_for_started(placing.nodes, placing.task, placing.affinity)
    assert chosen == node_id


@pytest.mark.parametrize(("owner", "groups"), [(stack(), [["g_web"]]), (replica(1, "g_web"), [])])
def test_service_with_an_images_volume_follows_its_stack(owner, groups) -> None:
    abandoned = dataset(volume("g_web.d", user("g_web")), owner=owner, node_id="")
    tolerant = service("new:/n:ro", name="web", labels={SHARED_VOLUMES.label: "new"})
    affinity = Placing(NEW, service(name="g_web"), tolerant, abandoned).affinity
    assert [sorted(group) for group in affinity.groups] == groups
