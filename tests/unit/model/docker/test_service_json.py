"""Tests of service JSON against a Docker daemon's response, captured in engine/."""

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm import api
from swarm.model.docker.json_values import ApiError, float32, rfc3339_nano
from swarm.model.docker.service import (
    service_spec_from_json,
    service_spec_to_json,
    service_to_json,
)

ENGINE = Path(__file__).parent / "engine"


def test_docker_spec_survives_a_round_trip() -> None:
    spec = json.loads((ENGINE / "service_full.json").read_text())["Spec"]
    assert json.dumps(service_spec_to_json(service_spec_from_json(spec))) == json.dumps(spec)


def test_a_service_looks_as_docker_shows_it() -> None:
    captured = json.loads((ENGINE / "service_full.json").read_text())
    spec = service_spec_from_json(captured["Spec"])
    service = api.Service(
        id=captured["ID"],
        name="full",
        meta=api.Meta(
            version=16, created_at_ns=1795472472449532122, updated_at_ns=1795472472450139013
        ),
        ports=spec.endpoint.ports,
    )
    shown = service_to_json(api.ServiceView(service=service, spec=spec))
    del captured["Endpoint"]["VirtualIPs"]
    assert json.dumps(shown) == json.dumps(captured)


def test_plain_service_omits_unset_fields() -> None:
    spec = api.ServiceSpec(
        annotations=api.Annotations(name="plain"),
        task=api.TaskSpec(
            container=api.ContainerSpec(image="demo:1", dns=api.DnsConfig()),
            resources=api.ResourceRequirements(
                limits=api.Resources(), reservations=api.Resources()
            ),
            restart=api.RestartPolicy(delay_ns=5_000_000_000),
            placement=api.Placement(),
        ),
        replicated=api.ReplicatedService(replicas=1),
        update=api.UpdateConfig(parallelism=1, monitor_ns=5_000_000_000),
        endpoint=api.EndpointSpec(),
    )
    assert service_spec_to_json(spec) == {
        "Name": "plain",
        "Labels": {},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "demo:1", "DNSConfig": {}, "Isolation": "default"},
            "Resources": {"Limits": {}, "Reservations": {}},
            "RestartPolicy": {"Condition": "any", "Delay": 5000000000, "MaxAttempts": 0},
            "Placement": {},
            "ForceUpdate": 0,
            "Runtime": "container",
        },
        "Mode": {"Replicated": {"Replicas": 1}},
        "UpdateConfig": {
            "Parallelism": 1,
            "FailureAction": "pause",
            "Monitor": 5000000000,
            "MaxFailureRatio": 0,
            "Order": "stop-first",
        },
        "EndpointSpec": {"Mode": "vip"},
    }


def test_status_is_included_only_on_request() -> None:
    view = api.ServiceView(spec=api.ServiceSpec(), running_tasks=2, desired_tasks=3)
    assert "ServiceStatus" not in service_to_json(view)
    assert service_to_json(view, with_status=True)["ServiceStatus"] == {
        "RunningTasks": 2,
        "DesiredTasks": 3,
        "CompletedTasks": 0,
    }


@pytest.mark.parametrize(
    ("source", "message"),
    [
        (
            {"TaskTemplate": {"ContainerSpec": {"Privileges": {"CredentialSpec": {"File": "x"}}}}},
            "CredentialSpec is not supported yet",
        ),
        ({"Mode": {"Replicated": {}, "Global": {}}}, "Mode must be one of Replicated, Global"),
        ({"Name": 3}, "Name must be a string"),
        ({"Labels": {"a": 1}}, "Labels must map strings to strings"),
        ({"Mode": {"Replicated": {"Replicas": -1}}}, "Replicas is out of range: -1"),
        (
            {"EndpointSpec": {"Mode": "foo"}},
            'invalid endpoint mode: "foo": use vip, dnsrr',
        ),
        (
            {"TaskTemplate": {"RestartPolicy": {"Condition": "sometimes"}}},
            'invalid restart condition: "sometimes": use any, on-failure, none',
        ),
    ],
)
def test_error_names_the_invalid_field(source: dict[str, object], message: str) -> None:
    with pytest.raises(ApiError, match="^" + message.replace("(", r"\(")):
        service_spec_from_json(source)


def test_an_absent_mode_is_one_replica() -> None:
    assert service_spec_from_json({}).replicated.replicas == 1


@pytest.mark.parametrize(
    ("unix_ns", "text"),
    [
        (1795472472449532122, "2026-11-23T22:21:12.449532122Z"),
        (1795472472449532000, "2026-11-23T22:21:12.449532Z"),
        (1795472472000000000, "2026-11-23T22:21:12Z"),
        (0, "1970-01-01T00:00:00Z"),
    ],
)
def test_times_have_no_trailing_zeros(unix_ns: int, text: str) -> None:
    assert rfc3339_nano(unix_ns) == text


@given(st.floats(min_value=0, max_value=1, width=32))
def test_a_ratio_is_the_same_float_of_32_bits(value: float) -> None:
    config = api.UpdateConfig(max_failure_ratio=float32(value))
    assert config.max_failure_ratio == value


TEXT = st.text(alphabet="abc=. {}", min_size=1, max_size=4)
TEXTS = st.lists(TEXT, max_size=2)
MAP = st.dictionaries(TEXT, TEXT, max_size=2)
COUNT = st.integers(min_value=0, max_value=2**40)
PORT = st.integers(min_value=0, max_value=65535)
MAYBE = st.none() | COUNT

RESOURCES = st.builds(
    api.Resources,
    nano_cpus=COUNT,
    memory_bytes=COUNT,
    generic=st.lists(st.builds(api.GenericResource, kind=TEXT, count=COUNT), max_size=2)
    | st.builds(
        lambda kind, names: [api.GenericResource(kind=kind, names=names)],
        TEXT,
        st.lists(TEXT, min_size=1, max_size=2),
    ),
)
MOUNT = st.builds(
    api.Mount,
    type=st.sampled_from(api.MountType.values()),
    source=TEXT,
    target=TEXT,
    read_only=st.booleans(),
    bind_propagation=st.just("") | TEXT,
    volume_labels=MAP,
    volume_driver=st.just("") | TEXT,
    volume_options=MAP,
    volume_no_copy=st.booleans(),
    tmpfs_size_bytes=COUNT,
    tmpfs_mode=PORT,
    tmpfs_options=st.lists(st.sampled_from(["exec", "uid=1"]), max_size=2),
)
CONTAINER = st.builds(
    api.ContainerSpec,
    image=TEXT,
    labels=MAP,
    command=TEXTS,
    args=TEXTS,
    hostname=TEXT,
    env=TEXTS,
    dir=TEXT,
    user=TEXT,
    groups=TEXTS,
    tty=st.booleans(),
    open_stdin=st.booleans(),
    init=st.none() | st.booleans(),
    read_only=st.booleans(),
    stop_signal=TEXT,
    stop_grace_period_ns=MAYBE,
    health_check=st.none()
    | st.builds(
        api.HealthCheck,
        test=TEXTS,
        interval_ns=COUNT,
        timeout_ns=COUNT,
        retries=PORT,
        start_period_ns=COUNT,
        start_interval_ns=COUNT,
    ),
    mounts=st.lists(MOUNT, max_size=2),
    hosts=TEXTS,
    dns=st.none() | st.builds(api.DnsConfig, nameservers=TEXTS, search=TEXTS, options=TEXTS),
    capability_add=TEXTS,
    capability_drop=TEXTS,
    sysctls=MAP,
    ulimits=st.lists(
        st.builds(api.Ulimit, name=TEXT, soft=st.integers(-1, 9), hard=st.integers(-1, 9)),
        max_size=2,
    ),
    oom_score_adj=st.none() | st.integers(-1000, 1000),
)
TASK = st.builds(
    api.TaskSpec,
    container=CONTAINER,
    resources=st.none()
    | st.builds(
        api.ResourceRequirements,
        limits=RESOURCES,
        reservations=RESOURCES,
        pids_limit=COUNT,
        swap_bytes=st.none() | st.sampled_from([-1, 0, 1 << 20]),
        memory_swappiness=st.none() | st.integers(0, 100),
    ),
    restart=st.none()
    | st.builds(
        api.RestartPolicy,
        condition=st.sampled_from(api.RestartCondition.values()),
        delay_ns=MAYBE,
        max_attempts=COUNT,
        window_ns=COUNT,
    ),
    placement=st.none()
    | st.builds(
        api.Placement,
        constraints=TEXTS,
        preferences=st.lists(
            st.builds(api.PlacementPreference, spread_descriptor=TEXT), max_size=2
        ),
        max_replicas_per_node=COUNT,
        platforms=st.lists(st.builds(api.Platform, architecture=TEXT, os=TEXT), max_size=1),
    ),
    log_driver=st.none() | st.builds(api.LogDriver, name=TEXT, options=MAP),
    force_update=COUNT,
)
UPDATE = st.none() | st.builds(
    api.UpdateConfig,
    parallelism=COUNT,
    delay_ns=COUNT,
    failure_action=st.sampled_from(api.UpdateFailureAction.values()),
    monitor_ns=MAYBE,
    max_failure_ratio=st.floats(min_value=0, max_value=1, width=32),
    order=st.sampled_from(api.UpdateOrder.values()),
)
ENDPOINT = st.none() | st.builds(
    api.EndpointSpec,
    mode=st.sampled_from(api.EndpointMode.values()),
    ports=st.lists(
        st.builds(
            api.PortConfig,
            name=TEXT,
            protocol=st.integers(0, 2),
            target_port=PORT,
            published_port=PORT,
            publish_mode=st.integers(0, 1),
        ),
        max_size=2,
    ),
)
MODE = st.sampled_from(
    [
        {"replicated": api.ReplicatedService(replicas=0)},
        {"replicated": api.ReplicatedService(replicas=7)},
        {"global_service": api.GlobalService()},
        {"replicated_job": api.ReplicatedJob(max_concurrent=2, total_completions=5)},
        {"global_job": api.GlobalJob()},
    ]
)
SPEC = st.builds(
    lambda name, labels, task, mode, update, rollback, endpoint: api.ServiceSpec(
        annotations=api.Annotations(name=name, labels=labels),
        task=task,
        update=update,
        rollback=rollback,
        endpoint=endpoint,
        **mode,
    ),
    TEXT,
    MAP,
    TASK,
    MODE,
    UPDATE,
    UPDATE,
    ENDPOINT,
)


@given(SPEC)
def test_every_spec_survives_json(spec: api.ServiceSpec) -> None:
    source = json.loads(json.dumps(service_spec_to_json(spec)))
    assert service_spec_from_json(source) == spec


def test_mode_can_be_lowercase() -> None:
    """Docker's Python SDK writes the service mode in lower case."""
    spec = service_spec_from_json({"Mode": {"replicated": {"Replicas": 3}}})
    assert spec.replicated.replicas == 3
    assert service_spec_from_json({"Mode": {"global": {}}}).WhichOneof("mode") == "global_service"


def test_keys_match_in_any_case_but_labels_keep_theirs() -> None:
    container = {"IMAGE": "nginx", "labels": {"Tier": "a", "tier": "b"}}
    spec = service_spec_from_json({"tasktemplate": {"containerSpec": container}})
    assert spec.task.container == api.ContainerSpec(image="nginx", labels=container["labels"])


def test_unsupported_key_is_rejected_in_any_case() -> None:
    with pytest.raises(ApiError, match="PluginSpec is not supported"):
        service_spec_from_json({"tasktemplate": {"pluginspec": {"Name": "x"}}})


def test_number_too_large_for_its_field_is_rejected() -> None:
    with pytest.raises(ApiError, match="TargetPort is out of range"):
        service_spec_from_json({"EndpointSpec": {"Ports": [{"TargetPort": 2**32}]}})


def test_log_options_without_a_driver_apply_to_the_default() -> None:
    spec = service_spec_from_json({"TaskTemplate": {"LogDriver": {"Options": {"max-size": "1m"}}}})
    assert spec.task.log_driver == api.LogDriver(name="json-file", options={"max-size": "1m"})


def test_tmpfs_options_are_lists_of_name_and_value() -> None:
    mount = {"Type": "tmpfs", "TmpfsOptions": {"Options": [["exec"], ["uid", "1"]]}}
    spec = service_spec_from_json({"TaskTemplate": {"ContainerSpec": {"Mounts": [mount]}}})
    assert spec.task.container.mounts[0].tmpfs_options == ["exec", "uid=1"]
    assert service_spec_to_json(spec)["TaskTemplate"]["ContainerSpec"]["Mounts"] == [mount]
