"""Tests for each validation rule of a service spec and its error message."""

from collections.abc import Callable

import pytest
from google.protobuf.text_format import Parse

from swarm import api
from swarm.manager.core.controlapi.services.service_spec import check
from swarm.manager.core.controlapi.warnings.settings import warnings_about
from swarm.manager.core.errors import InvalidRequest
from swarm.model.services.containers import new_container_spec
from swarm.model.services.defaults import with_defaults
from swarm.model.services.settings import AUTOSCALE_CPU, AUTOSCALE_MAX, CANARY, CANARY_PROMOTE_AFTER

AUTOSCALED = {AUTOSCALE_CPU.label: "0.5", AUTOSCALE_MAX.label: "3"}
GOOD = 'annotations { name: "web" } task { container { image: "nginx" } }'


def spec(text: str = "") -> api.ServiceSpec:
    merged = Parse(GOOD, api.ServiceSpec())
    merged.MergeFrom(Parse(text, api.ServiceSpec()))
    return with_defaults(merged)


def container(text: str) -> str:
    return f"task {{ container {{ {text} }} }}"


def generic(kind: str, text: str) -> str:
    return f"task {{ resources {{ {kind} {{ generic {{ {text} }} }} }} }}"


def port_on_addresses(count: int) -> str:
    ports = (
        f'ports {{ target_port: 1 published_port: 1 host_ip: "10.0.0.{n}" }}' for n in range(count)
    )
    return f"endpoint {{ {' '.join(ports)} }}"


@pytest.mark.parametrize(
    "text",
    [
        "",
        "replicated_job { total_completions: 100000 }",
        "remove_after_ns: 0",
        container('mounts { source: "{{.Service.Name}}" target: "{{.Service.Name}}" }'),
        container('hosts: "host-gateway host" dns { nameservers: "::1" }'),
        container('device_requests { driver: "nvidia" count: -1 }'),
        container('device_requests { capabilities: "gpu" device_ids: "0" }'),
        'task { log_driver { name: "local" options { key: "a" value: "b" } } }',
        'task { resources { limits { memory_bytes: 4194304 } swap_bytes: -1 cpuset: "0-2,5" } }',
        "task { resources { pids_limit: -1 memory_swappiness: 100 } }",
        "endpoint { ports { target_port: 65535 published_port: 65535 } }",
        generic("reservations", 'kind: "gpu" count: 1'),
        pytest.param(port_on_addresses(16), id="16 addresses"),
        "replicated { replicas: 0 }",
        (
            "global_service {} "
            "update { parallelism: 0 max_failure_ratio: 1 order: UPDATE_ORDER_START_FIRST }"
        ),
        container('env: ["A=b", "EMPTY=", "PASSED"] hosts: "10.0.0.1 db database"'),
        container('hostname: "{{.Node.Hostname}}-x" user: "1000:1000" dir: "/srv"'),
        container('hostname: "shop_web-1"'),
        container('env: "A={{.Service.Labels.a}}"')
        + ' annotations { labels { key: "a" value: "b" } }',
        # These results depend on the node, or would take the manager too long.
        container("""env: 'A={{index (split .Node.Hostname "-") 1}}{{slice .Task.ID 0 12}}'"""),
        container('env: "A={{range 99}}{{end}}{{.Nope}}"'),
        container(f'env: "A={"x" * 5000}{{{{.Nope}}}}"'),
        container('mounts { source: "/data" target: "/data" } stop_signal: "SIGRTMIN+3"'),
        container('mounts { type: MOUNT_TYPE_VOLUME source: "v" target: "/v/" read_only: true }'),
        container('mounts { type: MOUNT_TYPE_TMPFS target: "/t" tmpfs_size_bytes: 1 }'),
        container('health_check { test: ["CMD", "true"] interval_ns: 1000000 }'),
        container('health_check { test: "NONE" } ulimits { name: "nofile" soft: 1 hard: 2 }'),
        container('ulimits { name: "core" soft: -1 hard: -1 } oom_score_adj: -1000'),
        "task { resources { limits { memory_bytes: 4194304 nano_cpus: 1000000 } } }",
        'task { placement { constraints: "node.role==worker" max_replicas_per_node: 1 } }',
        'task { placement { preferences { spread_descriptor: "node.labels.zone" } } }',
        "endpoint { ports { target_port: 80 } ports { target_port: 80 published_port: 81 } }",
        "endpoint { mode: ENDPOINT_MODE_DNSRR ports { target_port: 1 publish_mode: 1 } }",
    ],
)
def test_good(text: str) -> None:
    check(spec(text))


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('annotations { labels { key: "" value: "x" } }', "a label has no key"),
        (container('labels { key: "" }'), "container labels: a label has no key"),
        (container('sysctls { key: "" }'), "A sysctl has no name"),
        (container("ulimits {}"), "A ulimit has no name"),
        (container('hosts: "10.0.0.1"'), "Invalid host entry"),
        (container('mounts { type: MOUNT_TYPE_TMPFS target: "/t" tmpfs_size_bytes: -1 }'), "size"),
        (container("device_requests { count: -2 }"), "by a count or by their ids"),
        (container('device_requests { count: 1 device_ids: "0" }'), "by a count or by their ids"),
        (container('privileges { seccomp_mode: "off" }'), "The seccomp mode must be"),
        (container('privileges { apparmor_mode: "off" }'), "The AppArmor mode must be"),
        (generic("reservations", "count: 1"), "KIND=COUNT"),
        (generic("reservations", 'kind: "gpu"'), "KIND=COUNT"),
        (generic("reservations", 'kind: "gpu" count: 1 names: "x"'), "KIND=COUNT"),
        (generic("limits", 'kind: "gpu" count: 1'), "reserved, but not limited"),
        pytest.param(port_on_addresses(17), "too many addresses", id="17 addresses"),
        ("replicated_job { total_completions: 100001 }", "completions are too many"),
        ("unstarted: true", "only a container can be created without"),
        ("remove_after_ns: -1", "only after its task has ended"),
        ("remove_after_ns: 0 global_service {}", "only a service with one replica"),
        ("remove_after_ns: 0 replicated { replicas: 2 }", "only a service with one replica"),
        ("global_job {} rollback { parallelism: 1 }", "update and rollback options can't be used"),
        ("global_job {} update { parallelism: 1 }", "update and rollback options can't be used"),
        (container('hostname: "{{.Nope}}"'), "placeholder in '{{.Nope}}' is not valid"),
        (container('hostname: "{{.Service.Labels.a}}"'), 'no entry for key "a"'),
        (
            container('env: "A=b{{.Nope}}"'),
            "variable A has an invalid placeholder near character 4",
        ),
        (container('mounts { source: "/{{nope}}" target: "/a" }'), 'function "nope" not defined'),
        (container('mounts { source: "/a" target: "/{{.Task.ID"}'), "unclosed action"),
        ("replicated { replicas: 1000001 }", "are too many"),
        (container('image: "Bad"'), "must be lowercase"),
        (container('env: "=x"'), "write NAME=VALUE"),
        (container('mounts { target: "" }'), "A mount needs a target"),
        (container('mounts { source: "/a" target: "a" }'), "absolute path in the container"),
        (container('mounts { source: "/a" target: "//" }'), "folder below"),
        (container('mounts { source: "a" target: "/a" }'), "absolute path on the node"),
        (
            container('mounts { source: "/a" target: "/x" } mounts { source: "/b" target: "/x/" }'),
            "duplicate mount point: /x/",
        ),
        (
            container('mounts { type: MOUNT_TYPE_TMPFS source: "a" target: "/a" }'),
            "can't have a source",
        ),
        *(
            (container(f'mounts {{ type: MOUNT_TYPE_TMPFS target: "/a" {options} }}'), message)
            for options, message in (
                ('tmpfs_options: "uid=1,suid"', "only the tmpfs options"),
                ('tmpfs_options: "uid=4294967295"', "is over 4294967294"),
                ('tmpfs_options: ["exec", "noexec"]', "more than once"),
            )
        ),
        (
            container('mounts { source: "/a" target: "/a" bind_propagation: "x" }'),
            "bind propagation 'x' is invalid",
        ),
        (container('hostname: "a b"'), "invalid hostname 'a b'"),
        (container('user: "a b"'), "invalid user 'a b'"),
        (container('groups: ""'), "A group has no name"),
        (container('dir: "srv"'), "needs to be an absolute path"),
        (container('stop_signal: "FOO"'), 'stop signal "FOO" is not known'),
        (container("stop_grace_period_ns: -1"), "stop-grace-period cannot be negative"),
        (container('health_check { test: "RUN" }'), "unknown type of health check 'RUN'"),
        (container('health_check { test: "CMD" }'), "health check CMD needs a command"),
        (container("health_check { timeout_ns: 5 }"), "health-timeout cannot be less than 1ms"),
        (container('hosts: "db 10.0.0.1"'), "Invalid host entry"),
        (container('hosts: ""'), "Invalid host entry"),
        (container('dns { nameservers: "x" }'), "must be an IP address"),
        (container('capability_add: "a b"'), "Invalid capability 'a b'"),
        (container('ulimits { name: "x" soft: 3 hard: 2 }'), "soft limit must be less"),
        (container('ulimits { name: "x" soft: -1 hard: 2 }'), "soft limit must be less"),
        (container("oom_score_adj: 1001"), "out of range"),
        ("task { resources { limits { nano_cpus: 999999 } } }", "must be at least 0.001"),
        ("task { resources { reservations { memory_bytes: 1 } } }", "must be at least 4MiB"),
        ("task { resources { limits { memory_bytes: -1 } } }", "must be at least 4MiB"),
        ("task { resources { pids_limit: -2 } }", "limit-pids can't be negative"),
        ("task { resources { swap_bytes: 1 } }", "memory-swap needs a memory limit"),
        ('task { resources { cpuset: "all" } }', "Invalid cpuset"),
        (
            'task { container { mounts { source: "/a" target: "/a" volume_subpath: "b" } } }',
            "subpath",
        ),
        ("task { resources { swap_bytes: -2 } }", "memory-swap can't be negative"),
        ("task { resources { memory_swappiness: 101 } }", "between 0 and 100"),
        ("task { restart { delay_ns: -1 } }", "restart-delay cannot be negative"),
        ("task { restart { window_ns: -1 } }", "restart-window cannot be negative"),
        ('task { placement { constraints: "x" } }', "expected KEY==VALUE"),
        ('task { container { devices { source: "fuse" } } }', "must be an absolute path"),
        ("task { container { device_requests { count: 1 } } }", "needs a driver or a capability"),
        ('task { container { privileges { seccomp_mode: "custom" } } }', "need each other"),
        ('endpoint { ports { target_port: 1 host_ip: "1.1.1.1 }" } }', "invalid IP address"),
        ('endpoint { ports { target_port: 1 host_ip: "0::1" } }', "as '::1'"),
        (
            (
                "endpoint { ports { target_port: 1 published_port: 80 }"
                ' ports { target_port: 1 published_port: 80 host_ip: "127.0.0.1" } }'
            ),
            "duplicate published ports provided: 80/tcp",
        ),
        (
            "global_service {} task { placement { max_replicas_per_node: 1 } }",
            "only be used with replicated or replicated-job mode",
        ),
        (
            (
                "endpoint { ports { target_port: 1 published_port: 80 }"
                " ports { target_port: 1 published_port: 80 publish_mode: PUBLISH_MODE_HOST } }"
            ),
            "duplicate published ports provided: 80/tcp",
        ),
        (
            "endpoint { ports { target_port: 53 protocol: PROTOCOL_SCTP } }",
            "publishing a sctp port (53) is not supported yet",
        ),
        (
            'task { log_driver { options { key: "a" value: "b" } } }',
            "Log options need a log driver",
        ),
        ("update { delay_ns: -1 }", "update-delay cannot be negative"),
        ("rollback { monitor_ns: -1 }", "rollback-monitor cannot be negative"),
        ("update { max_failure_ratio: 1.5 }", "less than 0 or bigger than 1"),
        ("update { max_failure_ratio: nan }", "less than 0 or bigger than 1"),
        (
            "rollback { failure_action: UPDATE_FAILURE_ACTION_ROLLBACK }",
            "must be pause or continue",
        ),
        ("endpoint { ports { target_port: 0 } }", "invalid target port 0"),
        ("endpoint { ports { target_port: 1 host_ip: '::' } }", "open for IPv4 too"),
        ("endpoint { ports { target_port: 65536 } }", "invalid target port 65536"),
        (
            "endpoint { ports { target_port: 1 published_port: 65536 } }",
            "invalid published port 65536",
        ),
        (
            "endpoint{ports:[{target_port:1 published_port:80},{target_port:2 published_port:80}]}",
            "duplicate published ports provided: 80/tcp",
        ),
        (
            "endpoint { mode: ENDPOINT_MODE_DNSRR ports { target_port: 1 } }",
            "can't be used with dnsrr mode",
        ),
    ],
)
def test_bad(text: str, why: str) -> None:
    with pytest.raises(InvalidRequest) as refused:
        check(spec(text))
    assert why in refused.value.message
    assert "\n" not in refused.value.message


@pytest.mark.parametrize(
    ("name", "good"),
    [
        ("a", True),
        ("a_b.c-9", True),
        ("a" * 63, True),
        ("a" * 64, False),
        ("", False),
        ("-a", False),
        ("a-", False),
        ("a b", False),
        ("a\n", False),
    ],
)
def test_names(name: str, good: bool) -> None:
    named = spec()
    named.annotations.name = name
    call: Callable[[], None] = lambda: check(named)  # noqa: E731
    if good:
        call()
    else:
        with pytest.raises(InvalidRequest, match="name") as refused:
            call()
        assert "\n" not in refused.value.message


@pytest.mark.parametrize(
    ("policy", "warns"),
    [
        ("max_attempts: 2 delay_ns: 2000000000 window_ns: 2000000000", True),
        ("max_attempts: 2 delay_ns: 2000000000 window_ns: 7000000000", False),
        ("max_attempts: 3 window_ns: 15000000000", True),
        ("max_attempts: 3 window_ns: 120000000000", False),
        ("max_attempts: 3", False),
        ("window_ns: 1", False),
        ("max_attempts: 3 delay_ns: 0 window_ns: 1000000000", False),
        ("condition: RESTART_CONDITION_NONE max_attempts: 3 window_ns: 1", False),
    ],
)
def test_window_too_short_for_attempts_is_warned_of(policy: str, warns: bool) -> None:
    warnings = warnings_about(spec(f"task {{ restart {{ {policy} }} }}"))
    assert [warning.split()[0] for warning in warnings] == ["restart-window"] * warns


def test_an_image_must_be_given() -> None:
    without = spec()
    without.task.container.image = ""
    with pytest.raises(InvalidRequest, match="image reference must be provided"):
        check(without)


@pytest.mark.parametrize(
    "entry", ["=hunter2", "PASSWORD=hunter2{{", "A={{hunter2}}", "A={{.hunter2}}", "A={{$hunter2}}"]
)
def test_error_does_not_leak_environment_value(entry: str) -> None:
    with pytest.raises(InvalidRequest) as refused:
        check(spec(container(f'env: "{entry}"')))
    assert "hunter2" not in refused.value.message


def test_decimal_file_mode_is_accepted_with_a_warning() -> None:
    service = spec("")
    service.task.container.secrets.add(secret_name="key", file=api.FileTarget(name="key", mode=600))
    check(service)
    [warning] = warnings_about(service)
    assert "key has the mode 600 in decimal, which gives the permissions 0130." in warning


def test_settings_without_an_effect_are_warned_of() -> None:
    service = spec()
    for descriptor in ("node.labels.zone", "node.id"):
        service.task.placement.preferences.add(spread_descriptor=descriptor)
    service.task.container.labels.update({"swarm.drill": "accept", "swarm.rebalance": "true"})
    service.annotations.labels["swarm.drill"] = "accept"
    preference, label = warnings_about(service)
    assert "spread=node.id is ignored" in preference
    assert "swarm.rebalance has no effect on a container" in label


@pytest.mark.parametrize(
    ("labels", "warning"),
    [
        ({CANARY_PROMOTE_AFTER.label: "1m"}, "has no effect without"),
        ({CANARY_PROMOTE_AFTER.label: "1m", CANARY.label: "2"}, "only 1 of 2 can be canaries"),
        ({**AUTOSCALED, CANARY.label: "2"}, "an idle service gets fewer canaries"),
    ],
)
def test_canary_that_cannot_be_honoured_is_warned_of(labels: dict, warning: str) -> None:
    service = spec("replicated { replicas: 2 }")
    service.annotations.labels.update(labels)
    (found,) = warnings_about(service)
    assert warning in found


def test_single_container_cannot_be_autoscaled() -> None:
    for single in (new_container_spec(), spec("remove_after_ns: 0")):
        single.annotations.MergeFrom(api.Annotations(name="web", labels=AUTOSCALED))
        with pytest.raises(InvalidRequest, match="can't be autoscaled"):
            check(single)
