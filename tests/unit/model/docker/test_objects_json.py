"""Tests that the JSON of nodes, tasks and the cluster matches a Docker daemon's."""

import base64
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from swarm import api
from swarm.model.docker import codec
from swarm.model.docker.cluster import (
    cluster_to_json,
    info_to_json,
    tls_info_to_json,
)
from swarm.model.docker.json_values import ApiError
from swarm.model.docker.node import node_spec_to_json, node_to_json
from swarm.model.docker.task import task_to_json
from swarm.security.certificates import create_root

AT_NS = 1795472471593916809
AT = "2026-11-23T22:21:11.593916809Z"
META = api.Meta(version=9, created_at_ns=AT_NS, updated_at_ns=AT_NS)


def test_a_manager_node() -> None:
    view = api.NodeView(
        node=api.Node(
            id="cdxq08",
            meta=META,
            spec=api.NodeSpec(role=api.NODE_ROLE_MANAGER),
            description=api.NodeDescription(
                hostname="vm",
                platform=api.Platform(architecture="x86_64", os="linux"),
                resources=api.Resources(nano_cpus=2000000000, memory_bytes=25276063744),
                engine=api.EngineDescription(engine_version="1.0", runtime="process"),
            ),
            status=api.NodeStatus(state=api.NODE_STATE_READY, address="127.0.0.1"),
        ),
        manager=api.ManagerView(
            leader=True, reachability=api.REACHABILITY_REACHABLE, address="127.0.0.1:2377"
        ),
    )
    assert node_to_json(view, {"TrustRoot": "pem"}) == {
        "ID": "cdxq08",
        "Version": {"Index": 9},
        "CreatedAt": AT,
        "UpdatedAt": AT,
        "Spec": {"Labels": {}, "Role": "manager", "Availability": "active"},
        "Description": {
            "Hostname": "vm",
            "Platform": {"Architecture": "x86_64", "OS": "linux"},
            "Resources": {"NanoCPUs": 2000000000, "MemoryBytes": 25276063744},
            "Engine": {
                "EngineVersion": "1.0",
                "Plugins": [{"Type": "Runtime", "Name": "process"}],
            },
            "TLSInfo": {"TrustRoot": "pem"},
        },
        "Status": {"State": "ready", "Addr": "127.0.0.1"},
        "ManagerStatus": {
            "Leader": True,
            "Reachability": "reachable",
            "Addr": "127.0.0.1:2377",
        },
    }


def test_a_worker_has_no_manager_status() -> None:
    shown = node_to_json(api.NodeView(node=api.Node(id="w")))
    assert "ManagerStatus" not in shown
    assert shown["Status"] == {"State": "unknown"}


@pytest.mark.parametrize("role", api.NodeRole.values())
@pytest.mark.parametrize("availability", api.NodeAvailability.values())
def test_a_nodes_spec_survives_json(
    role: api.NodeRole.ValueType, availability: api.NodeAvailability.ValueType
) -> None:
    spec = api.NodeSpec(
        annotations=api.Annotations(name="n", labels={"zone": "a", "ssd": ""}),
        role=role,
        availability=availability,
    )
    assert codec.from_json(api.NodeSpec, node_spec_to_json(spec)) == spec


def test_invalid_role_is_rejected() -> None:
    with pytest.raises(ApiError, match='invalid role: "king": use worker, manager'):
        codec.from_json(api.NodeSpec, {"Role": "king"})


def test_a_failed_task() -> None:
    view = api.TaskView(
        task=api.Task(
            id="qiup",
            meta=META,
            service_id="9u19",
            slot=1,
            node_id="cdxq08",
            desired_state=api.TASK_STATE_SHUTDOWN,
            status=api.TaskStatus(
                state=api.TASK_STATE_FAILED,
                timestamp_ns=AT_NS,
                message="started",
                err="task: non-zero exit (3)",
                container=api.ContainerStatus(container_id="26d4", exit_code=3),
            ),
        ),
        spec=api.ServiceSpec(task=api.TaskSpec(container=api.ContainerSpec(image="demo:1"))),
    )
    assert task_to_json(view) == {
        "ID": "qiup",
        "Version": {"Index": 9},
        "CreatedAt": AT,
        "UpdatedAt": AT,
        "Labels": {},
        "Spec": {"ContainerSpec": {"Image": "demo:1", "Isolation": "default"}, "ForceUpdate": 0},
        "ServiceID": "9u19",
        "Slot": 1,
        "NodeID": "cdxq08",
        "Status": {
            "Timestamp": AT,
            "State": "failed",
            "Message": "started",
            "Err": "task: non-zero exit (3)",
            "ContainerStatus": {"ContainerID": "26d4", "PID": 0, "ExitCode": 3},
            "PortStatus": {},
        },
        "DesiredState": "shutdown",
    }


@pytest.mark.parametrize(
    ("state", "ports"), [(api.TASK_STATE_RUNNING, 1), (api.TASK_STATE_FAILED, 0)]
)
def test_host_ports_are_shown_only_for_a_running_task(
    state: api.TaskState.ValueType, ports: int
) -> None:
    port = api.PortConfig(target_port=90, published_port=9000, publish_mode=api.PUBLISH_MODE_HOST)
    view = api.TaskView(
        task=api.Task(status=api.TaskStatus(state=state)),
        spec=api.ServiceSpec(
            endpoint=api.EndpointSpec(ports=[port, api.PortConfig(target_port=80)])
        ),
    )
    assert len(task_to_json(view)["Status"]["PortStatus"].get("Ports", [])) == ports


def cluster() -> api.Cluster:
    return api.Cluster(
        id="x5es",
        meta=META,
        spec=api.ClusterSpec(
            annotations=api.Annotations(name="default"),
            task_history_limit=5,
            heartbeat_period_ns=1000000000,
            certificate_expiry_ns=7776000000000000,
            snapshot_interval=10000,
            max_snapshots=3,
            auto_lock=True,
        ),
        secrets=api.ClusterSecrets(worker_token="SWMTKN-secret", root_key_pem=b"key"),
    )


def test_the_cluster_without_its_secrets() -> None:
    shown = cluster_to_json(cluster())
    assert "secret" not in str(shown)
    assert shown["Spec"]["Dispatcher"] == {"HeartbeatPeriod": 1000000000}
    assert shown["Spec"]["CAConfig"] == {"NodeCertExpiry": 7776000000000000}
    assert shown["Spec"]["Raft"] == {"SnapshotInterval": 10000, "KeepOldSnapshots": 3}
    assert codec.from_json(api.ClusterSpec, shown["Spec"]) == cluster().spec


def test_info_of_a_node_outside_of_any_cluster() -> None:
    assert info_to_json(api.InfoResponse()) == {
        "NodeID": "",
        "NodeAddr": "",
        "LocalNodeState": "inactive",
        "ControlAvailable": False,
        "Error": "",
        "RemoteManagers": None,
    }


def test_info_of_a_manager() -> None:
    info = api.InfoResponse(
        state=api.LOCAL_NODE_STATE_ACTIVE,
        node_id="cdxq08",
        role=api.NODE_ROLE_MANAGER,
    )
    view = api.ClusterView(cluster=cluster(), managers=1, nodes=2)
    shown = info_to_json(info, view, {"cdxq08": "127.0.0.1:2377"})
    assert shown["ControlAvailable"] is True
    assert (shown["Nodes"], shown["Managers"]) == (2, 1)
    assert shown["RemoteManagers"] == [{"NodeID": "cdxq08", "Addr": "127.0.0.1:2377"}]
    assert shown["Cluster"]["ID"] == "x5es"


def test_tls_info_describes_the_root_certificate() -> None:
    root = create_root("x5es", now=datetime.now(UTC))
    shown = tls_info_to_json(root.certificate_pem)
    assert shown["TrustRoot"].startswith("-----BEGIN CERTIFICATE-----")
    assert set(shown) == {"TrustRoot", "CertIssuerSubject", "CertIssuerPublicKey"}
    assert tls_info_to_json(b"") == {}
    parsed = x509.load_pem_x509_certificate(root.certificate_pem)
    key = parsed.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    assert base64.b64decode(shown["CertIssuerSubject"]) == parsed.subject.public_bytes()
    assert base64.b64decode(shown["CertIssuerPublicKey"]) == key
    with pytest.raises(ValueError):
        tls_info_to_json(root.key_pem)


def test_maps_are_written_by_key() -> None:
    labels = {f"com.example.{number:03}": "" for number in range(50)}
    spec = api.NodeSpec(annotations=api.Annotations(labels=labels))
    assert list(node_spec_to_json(spec)["Labels"]) == sorted(labels)


def test_info_of_worker_shows_addresses_for_joining() -> None:
    info = api.InfoResponse(manager_addresses=["10.0.0.1:2378", "[fd00::1]:4001"])
    addresses = [peer["Addr"] for peer in info_to_json(info)["RemoteManagers"]]
    assert addresses == ["10.0.0.1:2377", "[fd00::1]:4000"]
