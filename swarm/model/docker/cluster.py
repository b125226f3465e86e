"""The cluster: Swarm, its spec, and Info's part about it."""

from __future__ import annotations

from collections.abc import Mapping

from swarm import api
from swarm.model.docker.json_values import (
    Json,
    get_bool,
    get_int,
    get_map,
    get_object,
    get_text,
    map_to_json,
    meta_to_json,
    reject_keys,
)
from swarm.model.docker.words import LOCAL_NODE_STATE


def cluster_to_json(cluster: api.Cluster, tls_info: Json | None = None) -> Json:
    """Return Docker's ClusterInfo, which is the Swarm object without its join tokens."""
    shown: Json = {"ID": cluster.id} | meta_to_json(cluster.meta)
    return shown | {
        "Spec": cluster_spec_to_json(cluster.spec),
        "TLSInfo": tls_info or {},
        "RootRotationInProgress": False,
    }


def cluster_spec_to_json(spec: api.ClusterSpec) -> Json:
    return {
        "Name": spec.annotations.name,
        "Labels": map_to_json(spec.annotations.labels),
        "Orchestration": {"TaskHistoryRetentionLimit": spec.task_history_limit},
        "Raft": {
            "SnapshotInterval": spec.snapshot_interval,
            "KeepOldSnapshots": spec.max_snapshots,
        },
        "Dispatcher": {"HeartbeatPeriod": spec.heartbeat_period_ns},
        "CAConfig": {"NodeCertExpiry": spec.certificate_expiry_ns},
        "TaskDefaults": {},
        "EncryptionConfig": {"AutoLockManagers": spec.auto_lock},
    }


def cluster_spec_from_json(source: Json) -> api.ClusterSpec:
    """Raises ApiError."""
    orchestration = get_object(source, "Orchestration") or {}
    raft = get_object(source, "Raft") or {}
    dispatcher = get_object(source, "Dispatcher") or {}
    ca = get_object(source, "CAConfig") or {}
    reject_keys(ca, ("ExternalCAs", "SigningCACert", "SigningCAKey", "ForceRotate"))
    reject_keys(get_object(source, "TaskDefaults") or {}, ("LogDriver",))
    encryption = get_object(source, "EncryptionConfig") or {}
    return api.ClusterSpec(
        annotations=api.Annotations(
            name=get_text(source, "Name"), labels=get_map(source, "Labels")
        ),
        task_history_limit=get_int(orchestration, "TaskHistoryRetentionLimit", low=-(2**63)),
        heartbeat_period_ns=get_int(dispatcher, "HeartbeatPeriod"),
        certificate_expiry_ns=get_int(ca, "NodeCertExpiry"),
        snapshot_interval=get_int(raft, "SnapshotInterval"),
        max_snapshots=get_int(raft, "KeepOldSnapshots"),
        auto_lock=get_bool(encryption, "AutoLockManagers"),
    )


def info_to_json(
    info: api.InfoResponse,
    view: api.ClusterView | None = None,
    managers: Mapping[str, str] | None = None,
    tls_info: Json | None = None,
) -> Json:
    """Return the `Swarm` section of `docker info`.

    `managers` maps node IDs to addresses. `view` is None if this node can't query the cluster.
    """
    peers = [{"NodeID": node, "Addr": address} for node, address in (managers or {}).items()]
    if not peers:
        peers = [{"NodeID": "", "Addr": address} for address in info.manager_addresses]
    shown: Json = {
        "NodeID": info.node_id,
        "NodeAddr": info.node_address,
        "LocalNodeState": LOCAL_NODE_STATE.name_of(info.state),
        "ControlAvailable": bool(info.node_id) and info.role == api.NODE_ROLE_MANAGER,
        "Error": info.error,
        "RemoteManagers": peers or None,
    }
    if view is not None:
        shown |= {"Nodes": view.nodes, "Managers": view.managers}
        shown["Cluster"] = cluster_to_json(view.cluster, tls_info)
    return shown
