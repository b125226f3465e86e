"""Tests for joining, updating, demoting and removing nodes."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.cluster import node
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.store import Draft, Store
from tests.support.cores.data_cluster import DataCluster, db


def commit(store: Store, *transactions: api.Transaction) -> list[int]:
    payload = api.LogPayload(proposed_at_ns=10**18, transactions=transactions)
    return [v.code for v in store.apply(store.applied_index + 1, 1, payload).results]


def swarm(managers: int, workers: int = 1, state: int = api.NODE_STATE_READY) -> Store:
    store = Store(check_mutation=True)
    draft = Draft(store)
    for n in range(1, managers + workers + 1):
        role = api.NODE_ROLE_MANAGER if n <= managers else api.NODE_ROLE_WORKER
        made = api.Node(id=f"n{n}", role=role, spec=api.NodeSpec(role=role))
        made.description.hostname = f"host{n}"
        made.status.state = state  # type: ignore[assignment]
        draft.create(made)
        if n <= managers:
            draft.create(api.Member(id=str(n), raft_id=n, node_id=f"n{n}"))
    commit(store, *draft.transactions())
    return store


def update(store: Store, node_id: str, spec: api.NodeSpec, reachable: set[int]) -> api.Transaction:
    found = store.node(node_id)
    assert found is not None
    return node.update(store, node_id, found.meta.version, spec, reachable, "uid 0")


def demote(store: Store, node_id: str, reachable: set[int]) -> api.Transaction:
    return update(store, node_id, api.NodeSpec(role=api.NODE_ROLE_WORKER), reachable)


def test_a_node_joins_with_the_role_of_its_token_once() -> None:
    store = Store(check_mutation=True)
    description = api.NodeDescription(hostname="h")
    args = ("n1", api.NODE_ROLE_MANAGER, description, api.NODE_AVAILABILITY_DRAIN, "10.0.0.1", 5)
    assert commit(store, node.join(store, *args)) == [api.RESULT_OK]
    joined = store.node("n1")
    assert joined is not None
    assert joined.role == joined.spec.role == api.NODE_ROLE_MANAGER
    assert joined.spec.availability == api.NODE_AVAILABILITY_DRAIN
    assert (joined.status.address, joined.status.changed_at_ns) == ("10.0.0.1", 5)
    assert commit(store, node.join(store, *args)) == [api.RESULT_OK]
    assert store.store_version == 1


def test_update_changes_only_user_settable_fields() -> None:
    store = swarm(1)
    spec = api.NodeSpec(role=api.NODE_ROLE_WORKER, availability=api.NODE_AVAILABILITY_DRAIN)
    spec.annotations.labels["zone"] = "north"
    assert commit(store, update(store, "n2", spec, set())) == [api.RESULT_OK]
    changed = store.node("n2")
    assert changed is not None
    assert (changed.spec, changed.description.hostname) == (spec, "host2")


def test_promotion_sets_desired_role_before_actual_role() -> None:
    store = swarm(1)
    promoted = update(store, "n2", api.NodeSpec(role=api.NODE_ROLE_MANAGER), set())
    assert commit(store, promoted) == [api.RESULT_OK]
    changed = store.node("n2")
    assert changed is not None
    assert (changed.spec.role, changed.role) == (api.NODE_ROLE_MANAGER, api.NODE_ROLE_WORKER)


def test_an_update_of_an_older_version_is_refused() -> None:
    with pytest.raises(InvalidRequest, match="update out of sequence") as refused:
        node.update(swarm(1), "n2", 99, api.NodeSpec(), set(), "x")
    assert refused.value.code is ErrorCode.CONFLICT
    with pytest.raises(InvalidRequest, match="a label has no key"):
        update(swarm(1), "n2", api.NodeSpec(annotations={"labels": {"": "x"}}), set())  # type: ignore[arg-type]


def test_node_report_does_not_conflict_with_update() -> None:
    store = swarm(1)
    read = store.node("n2")
    assert read is not None
    reported = api.Node()
    reported.CopyFrom(read)
    reported.description.engine.engine_version = "2"
    change = api.Change(replace=api.Object(node=reported), expected_version=read.meta.version)
    assert commit(store, api.Transaction(changes=[change])) == [api.RESULT_OK]
    drained = api.NodeSpec(role=api.NODE_ROLE_WORKER, availability=api.NODE_AVAILABILITY_DRAIN)
    answer = node.update(store, "n2", read.meta.version, drained, set(), "x")
    assert commit(store, answer) == [api.RESULT_OK]
    with pytest.raises(InvalidRequest, match="update out of sequence"):
        node.update(store, "n2", read.meta.version, api.NodeSpec(), set(), "x")


def test_the_last_manager_stays() -> None:
    with pytest.raises(InvalidRequest, match="the last manager of the swarm") as refused:
        demote(swarm(1), "n1", {1})
    assert refused.value.code is ErrorCode.FAILED_PRECONDITION


def test_demoting_both_managers_keeps_one() -> None:
    store = swarm(2)
    assert commit(store, demote(store, "n1", {1, 2})) == [api.RESULT_OK]
    with pytest.raises(InvalidRequest, match="the last manager of the swarm"):
        demote(store, "n2", {1, 2})


def test_concurrent_demotions_keep_one_manager() -> None:
    store = swarm(2)
    both = [demote(store, node_id, {1, 2}) for node_id in ("n1", "n2")]
    assert commit(store, *both) == [api.RESULT_OK, api.RESULT_VERSION]


@pytest.mark.parametrize(
    ("managers", "demoted", "reachable", "good"),
    [
        (3, "n1", {1, 2, 3}, True),
        (3, "n1", {1, 2}, False),
        (3, "n3", {1, 2}, True),
        (2, "n1", {1}, False),
        (5, "n1", {1, 2, 3, 4}, True),
        (5, "n1", {1, 2, 3}, False),
        (5, "n5", set(), False),
    ],
)
def test_a_demotion_keeps_the_quorum(
    managers: int, demoted: str, reachable: set[int], good: bool
) -> None:
    store = swarm(managers)
    if good:
        assert commit(store, demote(store, demoted, reachable)) == [api.RESULT_OK]
    else:
        with pytest.raises(InvalidRequest, match="Too few managers") as refused:
            demote(store, demoted, reachable)
        assert refused.value.code is ErrorCode.FAILED_PRECONDITION


def test_a_member_must_be_demoted_before_it_is_removed() -> None:
    for force in (False, True):
        with pytest.raises(InvalidRequest, match="must be demoted to worker") as refused:
            node.remove(swarm(2, state=api.NODE_STATE_DOWN), "n1", force, "x")
        assert refused.value.code is ErrorCode.FAILED_PRECONDITION


def test_ready_node_can_be_removed_only_with_force() -> None:
    store = swarm(1)
    with pytest.raises(InvalidRequest, match="host2 is not down and can't be removed"):
        node.remove(store, "n2", False, "x")
    assert commit(store, node.remove(store, "n2", True, "x")) == [api.RESULT_OK]
    assert store.node("n2") is None
    with pytest.raises(InvalidRequest, match="node n2 not found"):
        node.remove(store, "n2", True, "x")


def test_a_node_that_comes_back_meanwhile_is_not_removed() -> None:
    store = swarm(1, state=api.NODE_STATE_DOWN)
    removal = node.remove(store, "n2", False, "x")
    back = Draft(store)
    returned = api.Node()
    found = store.node("n2")
    assert found is not None
    returned.CopyFrom(found)
    returned.status.state = api.NODE_STATE_READY
    back.replace(returned)
    assert commit(store, *back.transactions(), removal) == [api.RESULT_OK, api.RESULT_VERSION]


def test_forced_removal_wins_over_a_concurrent_change() -> None:
    store = swarm(1)
    change = update(store, "n2", api.NodeSpec(availability=api.NODE_AVAILABILITY_PAUSE), set())
    assert commit(store, change, node.remove(store, "n2", True, "x")) == [api.RESULT_OK] * 2


def test_promotion_is_undone_without_counting_the_quorum() -> None:
    store = swarm(1)
    commit(store, update(store, "n2", api.NodeSpec(role=api.NODE_ROLE_MANAGER), set()))
    assert commit(store, demote(store, "n2", set())) == [api.RESULT_OK]


@pytest.mark.parametrize(
    ("drain", "why"),
    [
        ({}, "at least 1"),
        ({"max_unavailable": 1, "stop_stateful": True, "move_volumes": True}, "Choose either"),
    ],
)
def test_invalid_drain_is_rejected(drain: dict, why: str) -> None:
    spec = api.NodeSpec(availability=api.NODE_AVAILABILITY_DRAIN, drain=drain)
    with pytest.raises(InvalidRequest, match=why):
        update(swarm(1), "n2", spec, set())


@pytest.mark.parametrize("option", ["stop_stateful", "move_volumes"])
def test_drain_options_last_until_the_node_is_active(option: str) -> None:
    store = swarm(1)
    spec = api.NodeSpec(role=api.NODE_ROLE_MANAGER, drain={"max_unavailable": 1, option: True})
    spec.availability = api.NODE_AVAILABILITY_DRAIN
    commit(store, update(store, "n1", spec, {1}))
    assert store.node("n1").spec == spec
    spec.availability = api.NODE_AVAILABILITY_ACTIVE
    commit(store, update(store, "n1", spec, {1}))
    assert not store.node("n1").spec.HasField("drain")


def test_update_is_rejected_if_the_plan_is_outdated() -> None:
    store = swarm(1)
    written = store.node("n2").meta.spec_version
    node.update(store, "n2", 0, api.NodeSpec(), set(), "x", check_index=written)
    with pytest.raises(InvalidRequest, match="since --check-index"):
        node.update(store, "n2", 0, api.NodeSpec(), set(), "x", check_index=written - 1)


@pytest.mark.parametrize("mounts", [["data:/d"], ["/d", "/e"]])
def test_only_last_node_of_a_global_service_holds_its_data(mounts: list[str]) -> None:
    cluster = DataCluster()
    cluster.deploy(db(*mounts, replicas=None))
    cluster.request(objects.create(api.BackupTarget(id="t", name="disk", node_id="b"), ""))
    cluster.request(node.remove(cluster.store, "a", True, "x"))
    with pytest.raises(InvalidRequest, match=r"b has data.*will join again.*the target disk"):
        node.remove(cluster.store, "b", True, "x")


def test_lost_copy_does_not_replace_a_nodes_data() -> None:
    cluster = DataCluster()
    cluster.deploy(db("data:/d", replicas=None))
    cluster.remove_node("a")
    with pytest.raises(InvalidRequest, match="b has data"):
        node.remove(cluster.store, "b", True, "x")
