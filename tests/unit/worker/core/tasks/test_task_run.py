"""Tests of how a task, its spec and its node become a runtime driver's input."""

from __future__ import annotations

import pytest

from swarm import api
from swarm.model.services.containers import container_id_of
from swarm.model.services.defaults import stop_grace_s
from swarm.model.services.placeholders import hostname_of_task
from swarm.model.services.tasks import container_name_of
from swarm.model.stacks.stacks import COMPOSE_LABEL, RUN_LABEL
from swarm.worker.core.tasks.run import (
    NodeFacts,
    published_ports,
    task_run,
)
from swarm.worker.runtime.driver import Port, RuntimeRefused

NODE = NodeFacts("node1", "host1", "x86_64", "linux")
NAMED_VOLUME = {"type": api.MOUNT_TYPE_VOLUME, "source": "data", "target": "/data"}


def a_task(**fields) -> api.Task:
    return api.Task(
        **{"id": "t1", "service_id": "s1", "service_name": "web", "slot": 2, "node_id": "node1"}
        | fields
    )


def test_task_receives_its_generic_resources():
    task = a_task(
        assigned_generic=[
            api.GenericResource(kind="gpu", names=["x", "y"]),
            api.GenericResource(kind="ssd", count=2),
        ]
    )
    run = task_run(task, api.ServiceSpec(), NODE)
    assert tuple(run.container.env) == ("DOCKER_RESOURCE_GPU=x,y", "DOCKER_RESOURCE_SSD=2")


def test_a_task_is_named_as_docker_names_it():
    assert container_name_of(a_task()) == "web.2.t1"
    assert container_name_of(a_task(slot=0)) == "web.node1.t1"


def hostname_of(task: api.Task, *labels: str) -> str:
    """Return the task's hostname, on which its agent and the managers must agree."""
    annotations = api.Annotations(labels=dict.fromkeys(labels, "true"))
    spec = api.ServiceSpec(annotations=annotations, replicated={})
    hostname = task_run(task, spec, NODE).hostname
    assert hostname == hostname_of_task(task, spec, api.NodeDescription())
    return hostname


def test_compose_replica_keeps_its_hostname():
    restored = a_task(id="t2", service_id="s2", node_id="node2", revision=7)
    # Users' data is named after this value, so no release may change it.
    assert {hostname_of(one, COMPOSE_LABEL) for one in (a_task(), restored)} == {"c7515d04d473"}


def test_compose_replicas_have_different_hostnames():
    tasks = [a_task(), a_task(slot=1), a_task(service_name="db")]
    tasks += [a_task(slot=0), a_task(slot=0, node_id="node2")]
    assert len({hostname_of(task, COMPOSE_LABEL) for task in tasks}) == len(tasks)


def test_other_containers_have_their_id_as_hostname():
    assert hostname_of(a_task()) == container_id_of("t1")[:12]
    assert hostname_of(a_task(), COMPOSE_LABEL, RUN_LABEL) == container_id_of("s1")[:12]


def test_task_of_an_older_release_keeps_its_hostname():
    assert hostname_of(a_task(hostname="0123456789ab"), COMPOSE_LABEL) == "0123456789ab"


def test_unset_init_is_left_to_the_engine():
    spec = api.ServiceSpec()
    assert not task_run(a_task(), spec, NODE).container.HasField("init")
    spec.task.container.init = False
    assert task_run(a_task(), spec, NODE).container.HasField("init")
    assert task_run(a_task(), spec, NODE).container.init is False


def test_all_of_a_container_spec_reaches_the_runtime():
    spec = api.ServiceSpec()
    container = spec.task.container
    container.image = "redis:7"
    container.command.append("sh")
    container.args.extend(["-c", "true"])
    container.env.append("A=1")
    container.dir = "/srv"
    container.user = "app"
    container.groups.append("audio")
    container.hostname = "{{.Node.Hostname}}-{{.Task.Slot}}"
    container.stop_signal = "SIGINT"
    container.stop_grace_period_ns = 3_000_000_000
    container.health_check.CopyFrom(api.HealthCheck(test=["CMD", "true"], retries=2))
    container.mounts.append(
        api.Mount(type=api.MOUNT_TYPE_VOLUME, source="data-{{.Task.Slot}}", target="/data")
    )
    container.hosts.append("10.0.0.9 db database")
    container.dns.CopyFrom(api.DnsConfig(nameservers=["1.1.1.1"], search=["lan"]))
    container.ulimits.append(api.Ulimit(name="nofile", soft=1, hard=2))
    container.labels["tier"] = "front"
    spec.task.resources.limits.memory_bytes = 1 << 20
    spec.task.resources.pids_limit = 50
    spec.task.log_driver.CopyFrom(api.LogDriver(name="journald"))
    run = task_run(a_task(), spec, NODE)
    assert (
        run.container.image,
        tuple(run.container.command),
        tuple(run.container.args),
        tuple(run.container.env),
    ) == (
        "redis:7",
        ("sh",),
        ("-c", "true"),
        ("A=1",),
    )
    assert (run.container.dir, run.container.user, tuple(run.container.groups)) == (
        "/srv",
        "app",
        ("audio",),
    )
    assert run.container.hostname == "host1-2"
    assert (run.container.stop_signal, run.container.stop_grace_period_ns) == (
        "SIGINT",
        3_000_000_000,
    )
    assert run.container.health_check == api.HealthCheck(test=("CMD", "true"), retries=2)
    assert run.container.mounts[0].source == "data-2"
    assert run.host_entries == [("db", "10.0.0.9"), ("database", "10.0.0.9")]
    assert run.container.dns == api.DnsConfig(nameservers=["1.1.1.1"], search=["lan"])
    assert tuple(run.container.ulimits) == (api.Ulimit(name="nofile", soft=1, hard=2),)
    assert (run.resources.limits.memory_bytes, run.resources.pids_limit) == (1 << 20, 50)
    assert run.log_driver.name == "journald"
    assert run.container.labels == {
        "tier": "front",
        "com.docker.swarm.task": "",
        "com.docker.swarm.task.id": "t1",
        "com.docker.swarm.task.name": "web.2.t1",
        "com.docker.swarm.node.id": "node1",
        "com.docker.swarm.service.id": "s1",
        "com.docker.swarm.service.name": "web",
    }


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("{{.Service.ID}}/{{ .Service.Name }}", "s1/web"),
        (
            "{{.Node.ID}} {{.Node.Platform.Architecture}} {{.Node.Platform.OS}}",
            "node1 x86_64 linux",
        ),
        ("{{.Task.ID}} {{.Task.Name}}", "t1 web.2.t1"),
        ('{{index .Service.Labels "com.x.tier"}}', "gold"),
        ("{{.Service.Labels.tier}}", "silver"),
        ('[{{index .Service.Labels "none"}}]', "[]"),
        ("no {placeholder} here", "no {placeholder} here"),
        ('{{"{{"}}.Name}}', "{{.Name}}"),
        ("{{`{{.Name}} on `}}{{.Node.ID}}", "{{.Name}} on node1"),
        ('{{if eq .Task.Slot "2"}}second{{end}}', "second"),
    ],
)
def test_placeholders(text, value):
    spec = api.ServiceSpec()
    spec.annotations.labels["com.x.tier"] = "gold"
    spec.annotations.labels["tier"] = "silver"
    spec.task.container.env.append(f"V={text}")
    assert tuple(task_run(a_task(), spec, NODE).container.env) == (f"V={value}",)


@pytest.mark.parametrize(
    "text",
    ["{{.Name}}", "{{.Task.Colour}}", "{{.Service.Labels.none}}", "{{env}}", "{{}}", "{{.Node.ID"],
)
def test_unknown_placeholders_are_refused_by_name(text):
    spec = api.ServiceSpec()
    spec.task.container.hostname = text
    with pytest.raises(RuntimeRefused, match="placeholder") as refused:
        task_run(a_task(), spec, NODE)
    assert text in str(refused.value)
    assert 'To write a literal {{, use {{"{{"}}.' in str(refused.value)


@pytest.mark.parametrize(
    ("text", "character"),
    [("hunter2{{", 10), ("ab{{hunter2}}", 5), ("{{$hunter2}}", 3), ('{{index 1 "hunter2"}}', 3)],
)
@pytest.mark.parametrize("setting", ["environment variable KEY", "volume option o"])
def test_wrong_placeholder_in_password_is_not_quoted(setting, text, character):
    spec = api.ServiceSpec()
    if setting == "volume option o":
        spec.task.container.mounts.add(target="/share", volume_options={"o": text})
    else:
        spec.task.container.env.append(f"KEY={text}")
    with pytest.raises(RuntimeRefused) as refused:
        task_run(a_task(), spec, NODE)
    assert f"{setting} has an invalid placeholder near character {character}." in str(refused.value)
    assert "hunter2" not in str(refused.value)


def test_demo_image_gets_service_slot_node_and_task():
    spec = api.ServiceSpec()
    spec.task.container.image = "swarm/demo:latest"
    assert tuple(task_run(a_task(), spec, NODE).container.env) == (
        "SWARM_SERVICE=web",
        "SWARM_SLOT=2",
        "SWARM_NODE=host1",
        "SWARM_TASK_ID=t1",
    )


def test_grace_period_defaults_to_ten_seconds_only_if_unset():
    spec = api.ServiceSpec()
    assert stop_grace_s(spec) == 10
    spec.task.container.stop_grace_period_ns = 0
    assert stop_grace_s(spec) == 0


def test_ports_are_listened_on_once_per_way_of_publishing():
    spec = api.ServiceSpec(
        endpoint=api.EndpointSpec(
            ports=[
                api.PortConfig(target_port=80, published_port=8080),
                api.PortConfig(target_port=80, published_port=8081),
                api.PortConfig(
                    target_port=80, published_port=90, publish_mode=api.PUBLISH_MODE_HOST
                ),
                api.PortConfig(target_port=53, protocol=api.PROTOCOL_UDP, host_ip="10.0.0.5"),
            ]
        )
    )
    assert published_ports(spec) == [
        (Port(80), None, "127.0.0.1"),
        (Port(80), 90, ""),
        (Port(53, "udp"), None, "127.0.0.1"),
    ]
    assert task_run(a_task(), spec, NODE).ports == (Port(80), Port(53, "udp"))


@pytest.mark.parametrize("mode", ["replicated", "global_service", "replicated_job", "global_job"])
def test_only_a_job_has_scratch_volumes(mode: str):
    spec = api.ServiceSpec()
    getattr(spec, mode).SetInParent()
    assert task_run(a_task(), spec, NODE).has_scratch_volumes == mode.endswith("job")


@pytest.mark.parametrize(
    ("container", "error"),
    [
        (
            api.ContainerSpec(hostname="{{.Service.Name}}-{{.Service.Labels.long}}"),
            f"invalid hostname 'web-{'x' * 61}': it has 65 characters, and Linux allows 64",
        ),
        (
            api.ContainerSpec(hostname="{{.Service.Labels.text}}"),
            "invalid hostname 'a b\\nc': use letters, digits, and '-', '_' or '.' between them",
        ),
        (
            api.ContainerSpec(env=["A={{.Service.Labels.huge}}"]),
            "environment variable A has 131072 bytes, and Linux allows 131071",
        ),
        (
            api.ContainerSpec(mounts=[api.Mount(source="/a", target="{{.Service.Name}}")]),
            "invalid mount target 'web': it must be an absolute path in the container",
        ),
        (
            api.ContainerSpec(mounts=[api.Mount(source="{{.Service.Name}}", target="/a")]),
            "invalid bind mount source 'web': it must be an absolute path on the node",
        ),
        (
            api.ContainerSpec(mounts=[NAMED_VOLUME | {"volume_subpath": '{{".."}}/other'}]),
            "invalid subpath '../other': it must be a relative path in the volume",
        ),
    ],
)
def test_template_with_an_invalid_result_is_rejected(container, error):
    spec = api.ServiceSpec(task=api.TaskSpec(container=container))
    spec.annotations.labels.update({"long": "x" * 61, "text": "a b\nc", "huge": "x" * 131070})
    with pytest.raises(RuntimeRefused) as refused:
        task_run(a_task(), spec, NODE)
    assert str(refused.value) == error


def test_engine_network_gets_all_names_of_the_service():
    spec = api.ServiceSpec(task={"networks": [{"network_id": "n1", "aliases": ["www"]}]})
    assert task_run(a_task(), spec, NODE).engine_networks == ()
    node = NodeFacts("node1", fallback=api.NETWORK_FALLBACK_ENGINE_NETWORKS)
    (network,) = task_run(a_task(), spec, node).engine_networks
    assert network.aliases == ["web", "www", "tasks.web", "tasks.www"]


def test_node_that_cannot_connect_a_task_refuses_it():
    node = NodeFacts("node1", fallback=api.NETWORK_FALLBACK_NONE)
    task_run(a_task(), api.ServiceSpec(task={"networks": [{"network_id": "none"}]}), node)
    with pytest.raises(RuntimeRefused, match="can no longer connect"):
        task_run(a_task(), api.ServiceSpec(), node)
