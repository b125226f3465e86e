"""Convert cluster and TLS information to Docker's JSON format."""

from __future__ import annotations

from collections.abc import Mapping

from swarm import api
from swarm.model.docker.codec import to_json
from swarm.model.docker.enum_names import LOCAL_NODE_STATE
from swarm.model.docker.json_values import Json, meta_to_json, to_base64
from swarm.model.networks import fill_settings


def cluster_to_json(cluster: api.Cluster, tls_info: Json | None = None) -> Json:
    """Return Docker's ClusterInfo, which is the Swarm object without its join tokens."""
    shown: Json = {"ID": cluster.id} | meta_to_json(cluster.meta)
    network = fill_settings(cluster.network)
    return shown | {
        "Spec": cluster_spec_to_json(cluster.spec),
        "TLSInfo": tls_info or {},
        "RootRotationInProgress": False,
        "DefaultAddrPool": list(network.address_pools),
        "SubnetSize": network.subnet_length,
        "DataPathPort": network.data_path_port,
    }


def cluster_spec_to_json(spec: api.ClusterSpec) -> Json:
    shown = to_json(spec)
    encryption = shown.pop("EncryptionConfig")
    return shown | {"TaskDefaults": {}, "EncryptionConfig": encryption}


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


def tls_info_to_json(root_pem: bytes) -> Json:
    """Return Docker's TLSInfo for a root certificate, or {} if there is none.

    Raise ValueError if `root_pem` is not a certificate.
    """
    if not root_pem:
        return {}
    # The cryptography package is slow to import, and most commands don't need it.
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    root = x509.load_pem_x509_certificate(root_pem)
    key = root.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return {
        "TrustRoot": root_pem.decode(),
        "CertIssuerSubject": to_base64(root.subject.public_bytes()),
        "CertIssuerPublicKey": to_base64(key),
    }
