"""Tests that no field is lost when a Docker client reads, modifies and writes a spec."""

import pytest
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from swarm import api
from swarm.model.docker import codec
from swarm.model.docker.json_values import Json
from swarm.model.docker.node import node_spec_to_json
from swarm.model.docker.preserve_fields import (
    merge_cluster_spec,
    preserve_node_fields,
    preserve_service_fields,
)
from swarm.model.docker.service import service_spec_from_json, service_spec_to_json

_VALUES = {
    FieldDescriptor.TYPE_STRING: "text",
    FieldDescriptor.TYPE_BYTES: b"data",
    FieldDescriptor.TYPE_BOOL: True,
    FieldDescriptor.TYPE_FLOAT: 0.5,
}


def _fill(message: Message) -> None:
    """Set every field of the message, choosing the first alternative of each oneof."""
    for field in message.DESCRIPTOR.fields:
        value = getattr(message, field.name)
        one_of = field.containing_oneof
        if one_of is not None and one_of.fields[0] is not field:
            continue
        if field.message_type is None:
            given = _VALUES.get(field.type, 1)
            if hasattr(value, "append"):
                value.append(given)
            else:
                setattr(message, field.name, given)
        elif field.message_type.GetOptions().map_entry:
            value["key"] = "value"
        else:
            _fill(value.add() if hasattr(value, "add") else value)


def _full() -> api.ServiceSpec:
    spec = api.ServiceSpec()
    _fill(spec)
    spec.ClearField("explicit_defaults")  # Each request replaces this field.
    spec.task.networks[0].ClearField("encrypted")  # The store clears this field in old rows.
    for resources in (spec.task.resources.limits, spec.task.resources.reservations):
        resources.generic[0].count = 0  # Named resources have no count.
    return spec


def _written(spec: api.ServiceSpec, **changes: object) -> Json:
    return service_spec_to_json(spec) | changes


def test_every_field_of_a_service_outlives_an_update() -> None:
    current = _full()
    spec = service_spec_from_json(_written(current))
    preserve_service_fields(spec, current)
    assert spec == current


def test_host_access_outlives_a_client_that_drops_it() -> None:
    current = _full()
    current.endpoint.ports.add().CopyFrom(current.endpoint.ports[0])
    current.endpoint.ports[1].host_ip = "::1"
    current.task.container.privileges.apparmor_mode = ""
    body = _written(current)
    container = body["TaskTemplate"]["ContainerSpec"]
    for key in ("Privileged", "Devices", "DeviceRequests", "HostPID", "HostIPC"):
        del container[key]
    del container["Privileges"]["AppArmor"]
    del container["Mounts"][0]["BindOptions"]["CreateMountpoint"]
    del container["Mounts"][0]["TmpfsOptions"]["Options"]
    del container["Mounts"][0]["VolumeOptions"]["Subpath"]
    del body["TaskTemplate"]["Resources"]["Cpuset"]
    for port in body["EndpointSpec"]["Ports"]:
        del port["HostIP"]
    spec = service_spec_from_json(body)
    preserve_service_fields(spec, current)
    assert spec == current


def test_only_the_same_mount_keeps_creating_its_subpath() -> None:
    current = api.ServiceSpec()
    mounts, kind = current.task.container.mounts, api.MOUNT_TYPE_VOLUME
    mounts.add(type=kind, source="data", target="/all")
    mounts.add(type=kind, source="data", target="/db", volume_subpath="db", bind_create_source=True)
    body = _written(current)
    del body["TaskTemplate"]["ContainerSpec"]["Mounts"][1]["BindOptions"]
    spec = service_spec_from_json(body)
    preserve_service_fields(spec, current)
    assert spec.task.container.mounts == mounts


def test_fields_sent_by_the_client_are_changed() -> None:
    current = _full()
    body = _written(current, Mode={"Replicated": {"Replicas": 7}})
    body["TaskTemplate"]["ContainerSpec"]["OomScoreAdj"] = 5
    spec = service_spec_from_json(body)
    preserve_service_fields(spec, current)
    assert spec.replicated == api.ReplicatedService(replicas=7)
    assert spec.task.container.oom_score_adj == 5


@pytest.mark.parametrize(
    ("before", "written", "after"),
    [
        ("demo", "demo:latest", "demo"),
        ("demo", "demo:2", "demo:2"),
        ("demo:latest@sha256:1", "demo:latest", "demo:latest"),
    ],
)
def test_explicit_default_tag_is_not_an_image_change(before: str, written: str, after: str) -> None:
    current, spec = _full(), _full()
    current.task.container.image, spec.task.container.image = before, written
    preserve_service_fields(spec, current)
    assert spec.task.container.image == after


def test_rolling_drain_is_preserved_while_node_is_drained() -> None:
    current = api.NodeSpec(
        availability=api.NODE_AVAILABILITY_DRAIN, drain=api.DrainInTurn(max_unavailable=2)
    )
    spec = codec.from_json(api.NodeSpec, node_spec_to_json(current))
    preserve_node_fields(spec, current)
    assert spec.drain == current.drain
    spec = codec.from_json(api.NodeSpec, node_spec_to_json(current) | {"Availability": "active"})
    preserve_node_fields(spec, current)
    assert not spec.HasField("drain")


def test_omitted_cluster_fields_are_preserved() -> None:
    current = api.ClusterSpec()
    _fill(current)
    said = {"Name": "text", "Labels": {}, "Orchestration": {"TaskHistoryRetentionLimit": 7}}
    current.rebalance_after_ns = 0
    spec = merge_cluster_spec(said | {"Raft": None}, current)
    assert spec.HasField("rebalance_after_ns")
    assert spec.failover == current.failover != ""
    current.task_history_limit = 7
    current.annotations.labels.clear()
    assert spec == current


@pytest.mark.parametrize(("size_bytes", "options"), [(1, ["exec"]), (2, [])])
def test_only_an_unchanged_tmpfs_keeps_its_options(size_bytes: int, options: list[str]) -> None:
    current, spec = api.ServiceSpec(), api.ServiceSpec()
    current.task.container.mounts.add(target="/t", tmpfs_size_bytes=1, tmpfs_options=["exec"])
    mount = spec.task.container.mounts.add(target="/t", tmpfs_size_bytes=size_bytes)
    preserve_service_fields(spec, current)
    assert mount.tmpfs_options == options
