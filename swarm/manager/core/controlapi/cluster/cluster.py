"""Transactions that create the cluster object and change its settings and credentials."""

from swarm import api
from swarm.manager.core.allocator.subnets import default_ingress
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.annotations import check_labels
from swarm.manager.core.controlapi.cluster.node import new_node
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.errors import (
    FailedPrecondition,
    InvalidRequest,
    out_of_sequence,
)
from swarm.manager.core.store import View
from swarm.model.cluster.features import FEATURE_LEVEL
from swarm.model.failover import parse_failover
from swarm.model.limits import HEARTBEAT_PERIOD_NS_MAX, SNAPSHOTS_KEPT_MAX
from swarm.model.messages import copy_with
from swarm.model.networks.networks import fill_settings
from swarm.model.services import defaults

# The cluster object has the same name as in Docker Swarm.
NAME = "default"

_HEARTBEAT_PERIOD_MIN_NS = 100_000_000
_REBALANCE_AFTER_MIN_NS = 1_000_000_000
_CERTIFICATE_EXPIRY_MIN_NS = 3600 * 1_000_000_000


def spec_with_defaults(given: api.ClusterSpec) -> api.ClusterSpec:
    """Return a validated spec for a new cluster. Settings that are 0 get their defaults."""
    return _normalize_spec(
        copy_with(given, task_history_limit=given.task_history_limit or defaults.TASK_HISTORY_LIMIT)
    )


def bootstrap(
    *,
    cluster_id: str,
    spec: api.ClusterSpec,
    root_certificate_pem: bytes,
    secrets: api.ClusterSecrets,
    node_id: str,
    description: api.NodeDescription,
    availability: api.NodeAvailability.ValueType,
    address: str,
    member: api.Member,
    now_ns: int,
    network: api.NetworkSettings | None = None,
) -> api.Transaction:
    """Build the transaction that creates the cluster, its first manager and the ingress network."""
    network = fill_settings(network or api.NetworkSettings())
    networks.check_settings(network, description.routes)
    cluster = api.Cluster(
        id=cluster_id,
        spec=spec,
        root_certificate_pem=root_certificate_pem,
        secrets=secrets,
        incarnation=1,
        feature_level=FEATURE_LEVEL,
        network=network,
    )
    node = new_node(node_id, api.NODE_ROLE_MANAGER, description, availability, address, now_ns)
    node.number = 1
    ingress = default_ingress(cluster_id, description.routes)
    return api.Transaction(
        who=f"node {node_id}",
        changes=[
            api.Change(create=api.Object(cluster=cluster)),
            api.Change(create=api.Object(node=node)),
            api.Change(create=api.Object(member=member)),
            api.Change(create=api.Object(network=ingress)),
        ],
    )


def update(
    view: View, version: int, spec: api.ClusterSpec, who: str, unlock_key: str = ""
) -> api.Transaction:
    """Build a transaction that replaces the cluster's spec.

    `version` is the version that the caller read, or 0 to skip the conflict check. `unlock_key` is
    used if this update turns autolock on. Raise InvalidRequest for a conflict or an invalid spec.
    """
    cluster = require_cluster(view)
    if version and not cluster.meta.spec_version <= version <= cluster.meta.version:
        raise out_of_sequence("the cluster")
    changed = copy_with(cluster)
    changed.spec.CopyFrom(_normalize_spec(spec))
    known = changed.secrets.unlock_key or unlock_key
    changed.secrets.unlock_key = known if changed.spec.auto_lock else ""
    return objects.replace(changed, who)


def rotate_tokens(view: View, worker: str, manager: str, who: str) -> api.Transaction:
    """Build a transaction that sets new join tokens. An empty string keeps the current token."""
    cluster = require_cluster(view)
    changed = copy_with(cluster)
    if worker:
        changed.secrets.worker_token = worker
    if manager:
        changed.secrets.manager_token = manager
    return objects.replace(changed, who)


def rotate_unlock_key(view: View, unlock_key: str, who: str) -> api.Transaction:
    """Build a transaction that sets a new unlock key.

    Offline managers stay locked with the old key. Raise InvalidRequest if autolock is off.
    """
    cluster = require_cluster(view)
    if not cluster.spec.auto_lock:
        raise FailedPrecondition(
            "No unlock key is set. Set one with `swarmctl swarm update --autolock`."
        )
    changed = copy_with(cluster)
    changed.secrets.unlock_key = unlock_key
    return objects.replace(changed, who)


def require_cluster(view: View) -> api.Cluster:
    cluster = view.cluster()
    if cluster is None:
        raise FailedPrecondition("this node is not in a cluster yet")
    return cluster


def _normalize_spec(given: api.ClusterSpec) -> api.ClusterSpec:
    """Return a validated copy. Settings that are 0 get defaults, except the task history limit."""
    spec = copy_with(given)
    spec.annotations.name = NAME
    spec.heartbeat_period_ns = spec.heartbeat_period_ns or defaults.HEARTBEAT_PERIOD_NS
    spec.certificate_expiry_ns = spec.certificate_expiry_ns or defaults.CERTIFICATE_EXPIRY_NS
    spec.snapshot_interval = spec.snapshot_interval or defaults.SNAPSHOT_INTERVAL
    _check_spec(spec)
    return spec


def _check_spec(spec: api.ClusterSpec) -> None:
    check_labels("cluster labels", spec.annotations.labels)
    if spec.heartbeat_period_ns < _HEARTBEAT_PERIOD_MIN_NS:
        raise InvalidRequest("dispatcher-heartbeat must be at least 100ms")
    if spec.certificate_expiry_ns < _CERTIFICATE_EXPIRY_MIN_NS:
        raise InvalidRequest("cert-expiry must be at least 1h")
    if spec.heartbeat_period_ns > HEARTBEAT_PERIOD_NS_MAX:
        raise InvalidRequest("dispatcher-heartbeat must be at most 1h")
    if spec.rebalance_after_ns and spec.rebalance_after_ns < _REBALANCE_AFTER_MIN_NS:
        raise InvalidRequest("rebalance-after must be at least 1s. Use 0 to turn rebalancing off.")
    try:
        parse_failover(spec.failover)
    except ValueError as error:
        raise InvalidRequest(f"failover is invalid: {error}") from None
    if spec.max_snapshots > SNAPSHOTS_KEPT_MAX:
        raise InvalidRequest(f"max-snapshots must be at most {SNAPSHOTS_KEPT_MAX}")
