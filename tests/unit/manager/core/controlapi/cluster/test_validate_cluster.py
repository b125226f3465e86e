"""Tests for creating the cluster, updating its settings and rotating its tokens."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.cluster import cluster
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.store import Store

HOUR_NS = 3600 * 10**9


def commit(store: Store, transaction: api.Transaction) -> None:
    payload = api.LogPayload(proposed_at_ns=10**18, transactions=[transaction])
    (result,) = store.apply(store.applied_index + 1, 1, payload).results
    assert not result.code, result.message


def bootstrap(network: api.NetworkSettings | None = None) -> Store:
    store = Store(check_mutation=True)
    transaction = cluster.bootstrap(
        cluster_id="c",
        spec=cluster.spec_with_defaults(api.ClusterSpec(heartbeat_period_ns=2 * 10**9)),
        root_certificate_pem=b"root",
        secrets=api.ClusterSecrets(worker_token="w", manager_token="m"),
        node_id="n1",
        description=api.NodeDescription(hostname="h"),
        availability=0,  # type: ignore[arg-type]
        address="10.0.0.1",
        member=api.Member(id="7", raft_id=7, node_id="n1"),
        now_ns=5,
        network=network,
    )
    commit(store, transaction)
    return store


@pytest.fixture
def store() -> Store:
    return bootstrap()


def test_network_settings_of_a_new_cluster_are_checked() -> None:
    settings = bootstrap(api.NetworkSettings(data_path_port=1024)).cluster().network
    assert settings.data_path_port == 1024
    with pytest.raises(InvalidRequest, match="data-path-port must be"):
        bootstrap(api.NetworkSettings(data_path_port=1023))


def test_a_cluster_begins_with_one_manager(store: Store) -> None:
    made, node, member = store.cluster(), store.node("n1"), store.member(7)
    assert made is not None
    assert node is not None
    assert member is not None
    assert (made.id, made.spec.annotations.name, made.incarnation) == ("c", "default", 1)
    assert (made.spec.task_history_limit, made.spec.snapshot_interval) == (5, 10_000)
    assert made.spec.heartbeat_period_ns == 2 * 10**9
    assert made.spec.certificate_expiry_ns == 90 * 24 * HOUR_NS
    assert node.role == node.spec.role == api.NODE_ROLE_MANAGER


def test_settings_are_updated_and_the_rest_stays(store: Store) -> None:
    spec = api.ClusterSpec(task_history_limit=0, certificate_expiry_ns=HOUR_NS)
    commit(store, cluster.update(store, 0, spec, "x"))
    changed = store.cluster()
    assert changed is not None
    assert (changed.spec.task_history_limit, changed.spec.heartbeat_period_ns) == (0, 10**9)
    assert (changed.spec.annotations.name, changed.secrets.worker_token) == ("default", "w")
    with pytest.raises(InvalidRequest, match="update out of sequence") as refused:
        cluster.update(store, 1, spec, "x")
    assert refused.value.code is ErrorCode.CONFLICT


@pytest.mark.parametrize(
    ("spec", "why"),
    [
        (api.ClusterSpec(heartbeat_period_ns=10**8 - 1), "at least 100ms"),
        (api.ClusterSpec(heartbeat_period_ns=-1), "at least 100ms"),
        (api.ClusterSpec(heartbeat_period_ns=HOUR_NS + 1), "at most 1h"),
        (api.ClusterSpec(rebalance_after_ns=10**9 - 1), "at least 1s"),
        (api.ClusterSpec(max_snapshots=101), "at most 100"),
        (api.ClusterSpec(annotations={"labels": {"": "x"}}), "a label has no key"),
        (api.ClusterSpec(certificate_expiry_ns=HOUR_NS - 1), "at least 1h"),
    ],
)
def test_invalid_settings_are_rejected(store: Store, spec: api.ClusterSpec, why: str) -> None:
    with pytest.raises(InvalidRequest, match=why):
        cluster.update(store, 0, spec, "x")
    with pytest.raises(InvalidRequest, match=why):
        cluster.spec_with_defaults(spec)


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("heartbeat_period_ns", 10**8),
        ("heartbeat_period_ns", HOUR_NS),
        ("rebalance_after_ns", 10**9),
        ("max_snapshots", 100),
        ("task_history_limit", 1),
    ],
)
def test_setting_at_its_limit_is_kept(setting: str, value: int) -> None:
    spec = cluster.spec_with_defaults(api.ClusterSpec(**{setting: value}))
    assert getattr(spec, setting) == value


def test_one_token_is_replaced(store: Store) -> None:
    commit(store, cluster.rotate_tokens(store, "new", "", "x"))
    changed = store.cluster()
    assert changed is not None
    assert (changed.secrets.worker_token, changed.secrets.manager_token) == ("new", "m")
    commit(store, cluster.rotate_tokens(store, "", "newer", "x"))
    assert store.cluster().secrets == api.ClusterSecrets(worker_token="new", manager_token="newer")


def test_without_a_cluster() -> None:
    with pytest.raises(InvalidRequest, match="this node is not in a cluster yet"):
        cluster.rotate_tokens(Store(), "a", "b", "x")


def test_unlock_key_exists_only_while_autolock_is_on(store):
    def change(auto_lock: bool, unlock_key: str) -> str:
        spec = api.ClusterSpec()
        spec.CopyFrom(store.cluster().spec)
        spec.auto_lock = auto_lock
        commit(store, cluster.update(store, 0, spec, "x", unlock_key))
        return store.cluster().secrets.unlock_key

    with pytest.raises(InvalidRequest, match="No unlock key is set"):
        cluster.rotate_unlock_key(store, "k", "x")
    assert [change(True, "k1"), change(True, "k2"), change(False, "k3")] == ["k1", "k1", ""]
    change(True, "k4")
    commit(store, cluster.rotate_unlock_key(store, "k5", "x"))
    assert store.cluster().secrets.unlock_key == "k5"
