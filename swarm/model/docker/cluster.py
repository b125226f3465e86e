"""Convert cluster and TLS information to Docker's JSON format."""

from __future__ import annotations

from collections.abc import Mapping

from swarm import api
from swarm.model.cluster.ca import is_rotating, root_by_id
from swarm.model.docker import json_values as values
from swarm.model.docker.certificate import subject_and_public_key
from swarm.model.docker.codec import from_json, to_json
from swarm.model.docker.enum_names import AVAILABILITY, LOCAL_NODE_STATE
from swarm.model.docker.json_values import Json, meta_to_json, to_base64
from swarm.model.networks.networks import fill_settings, join_address_of

# Docker's clients send this listen address if the user gave none. We treat it as unset, so that
# swarmd's own setting applies.
_DEFAULT_LISTEN_ADDRESS = "0.0.0.0:2377"


def cluster_to_json(cluster: api.Cluster, tls_info: Json | None = None) -> Json:
    """Return Docker's ClusterInfo, which is the Swarm object without its join tokens."""
    shown: Json = {"ID": cluster.id} | meta_to_json(cluster.meta)
    network = fill_settings(cluster.network)
    return shown | {
        "Spec": cluster_spec_to_json(cluster.spec),
        "TLSInfo": tls_info or {},
        "RootRotationInProgress": is_rotating(cluster),
        "DefaultAddrPool": list(network.address_pools),
        "SubnetSize": network.subnet_length,
        "DataPathPort": network.data_path_port,
    }


def cluster_spec_to_json(spec: api.ClusterSpec) -> Json:
    shown = to_json(spec)
    encryption = shown.pop("EncryptionConfig")
    return shown | {"TaskDefaults": {}, "EncryptionConfig": encryption}


def init_request_from_json(source: Json) -> api.InitRequest:
    """Parse the body of POST /swarm/init. Raise ApiError if it is invalid."""
    spec = from_json(api.ClusterSpec, values.get_object(source, "Spec") or {})
    if spec.annotations.name not in ("", "default"):
        raise values.ApiError('swarm spec must be named "default"')
    return api.InitRequest(
        **_node_settings(source),
        force_new_cluster=values.get_bool(source, "ForceNewCluster"),
        auto_lock=spec.auto_lock or values.get_bool(source, "AutoLockManagers"),
        certificate_expiry_ns=spec.certificate_expiry_ns,
        heartbeat_period_ns=spec.heartbeat_period_ns,
        task_history_limit=spec.task_history_limit,
        snapshot_interval=spec.snapshot_interval,
        max_snapshots=spec.max_snapshots,
        network=api.NetworkSettings(
            address_pools=values.get_texts(source, "DefaultAddrPool"),
            subnet_length=values.get_int(source, "SubnetSize", bits=32),
            data_path_port=values.get_int(source, "DataPathPort", bits=32),
        ),
    )


def join_request_from_json(source: Json) -> api.JoinRequest:
    """Parse the body of POST /swarm/join. Raise ApiError if it is invalid."""
    return api.JoinRequest(
        **_node_settings(source),
        token=values.get_text(source, "JoinToken"),
        remote_addresses=values.get_texts(source, "RemoteAddrs"),
    )


def _node_settings(source: Json) -> Json:
    """Return the fields that InitRequest and JoinRequest share."""
    listen_address = values.get_text(source, "ListenAddr")
    return {
        "listen_address": "" if listen_address == _DEFAULT_LISTEN_ADDRESS else listen_address,
        "advertise_address": values.get_text(source, "AdvertiseAddr"),
        "data_path_address": values.get_text(source, "DataPathAddr"),
        "availability": AVAILABILITY.value_of(values.get_text(source, "Availability") or "active"),
    }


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
        peers = [{"NodeID": "", "Addr": join_address_of(one)} for one in info.manager_addresses]
    shown: Json = {
        "NodeID": info.node_id,
        "NodeAddr": info.node_address,
        "LocalNodeState": LOCAL_NODE_STATE.name_of(info.state),
        "ControlAvailable": bool(info.node_id) and info.role == api.NODE_ROLE_MANAGER,
        "Error": info.error,
        "RemoteManagers": peers or None,
    }
    if info.is_foreign_machine:
        shown["ForeignMachine"] = True
    if view is not None:
        shown |= {"Nodes": view.nodes, "Managers": view.managers}
        shown["Cluster"] = cluster_to_json(view.cluster, tls_info)
        if view.cluster.is_test_restore:
            shown["TestRestore"] = True
    return shown


def node_tls_info(node: api.Node, cluster: api.Cluster) -> Json:
    """Return a node's own TLSInfo, or {} if its roots are unknown."""
    if not cluster.former_roots:
        return tls_info_to_json(cluster.root_certificate_pem)
    pem_by_id = root_by_id(cluster)
    return tls_info_to_json(b"".join(pem_by_id.get(key, b"") for key in node.description.root_ids))


def tls_info_to_json(root_pem: bytes) -> Json:
    """Return Docker's TLSInfo for root certificates, of which the first is the issuer, or {}.

    Raise ValueError if `root_pem` is not a certificate.
    """
    if not root_pem:
        return {}
    subject, key = subject_and_public_key(root_pem)
    return {
        "TrustRoot": root_pem.decode(),
        "CertIssuerSubject": to_base64(subject),
        "CertIssuerPublicKey": to_base64(key),
    }
