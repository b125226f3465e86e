"""Tests for turning the flags of `service create` and `service update` into specs."""

import json
from operator import attrgetter
from typing import Any

import click
import pytest

from swarm import api
from swarm.cli.framework.errors import CliError
from swarm.cli.service.create import create
from swarm.cli.service.flags import FLAGS
from swarm.cli.service.mount_flag import parse_mount
from swarm.cli.service.port_flag import join_ports, parse_publish
from swarm.cli.service.spec import (
    create_spec,
    removals_without_effect,
    suggest_port_removals,
    update_spec,
)
from swarm.cli.service.update import update
from swarm.cli.service.values import (
    effective_capabilities,
    merge_env,
    parse_host,
    parse_spread,
    parse_ulimit,
    updated_capabilities,
)
from swarm.client import SwarmError
from swarm.model.docker.mounts import parse_tmpfs
from swarm.model.docker.service import ports_to_json, service_spec_to_json
from swarm.model.networks.domains import format_domain
from swarm.model.networks.ports import address_of, format_ports
from tests.support.paths import ROOT


def flags_of(command: click.Command, *words: str) -> dict[str, Any]:
    """Parse a command line and return the arguments that the command would receive."""
    context = command.make_context(command.name or "", list(words))
    return context.params


def created(*words: str) -> dict[str, Any]:
    flags = flags_of(create, *words, "demo:1", "a", "b")
    return service_spec_to_json(create_spec(flags, flags.pop("image"), flags.pop("command")))


def updated(spec: api.ServiceSpec, *words: str) -> api.ServiceSpec:
    return update_spec(spec, flags_of(update, *words, "web"))


def changed(words: str, *more: str) -> api.ServiceSpec:
    """Create a spec from the flags in `words`, then update it with the flags in `more`."""
    flags = flags_of(create, *words.split(), "demo:1")
    return updated(create_spec(flags, "demo:1", ()), *more)


def ports(text: str) -> list[tuple[int, int]]:
    return [(port.published_port, port.target_port) for port in parse_publish(text)]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("80", [(0, 80)]),
        ("8080:80", [(8080, 80)]),
        ("0:80", [(0, 80)]),
        ("8081-8083:81-83", [(8081, 81), (8082, 82), (8083, 83)]),
        ("8000-8002:80", [(8000, 80), (8001, 80), (8002, 80)]),
        ("80-81", [(0, 80), (0, 81)]),
        ("target=80", [(0, 80)]),
        ("mode=host,target=80-81,published=90-91", [(90, 80), (91, 81)]),
        ("published=8080,target=80", [(8080, 80)]),
    ],
)
def test_publish(text: str, expected: list[tuple[int, int]]) -> None:
    assert ports(text) == expected


@pytest.mark.parametrize(
    ("text", "host_ip"),
    [
        ("127.0.0.1:80:80", "127.0.0.1"),
        ("[0::1]::80/udp", "::1"),
        ("0.0.0.0:80:80", "0.0.0.0"),
        ("[::]:80:80", "::"),
        ("host_ip=10.0.0.5,target=80,mode=host", "10.0.0.5"),
    ],
)
def test_publish_keeps_the_address(text: str, host_ip: str) -> None:
    assert [address_of(port) for port in parse_publish(text)] == [host_ip]


def test_publish_in_the_long_form() -> None:
    (port,) = parse_publish("published=9000,Target=90,mode=host,protocol=UDP")
    assert ports_to_json([port]) == [
        {"Protocol": "udp", "TargetPort": 90, "PublishedPort": 9000, "PublishMode": "host"}
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("abc", "invalid containerPort: abc"),
        ("99999:80", "invalid hostPort: 99999"),
        ("80:80:80", "invalid IP address: 80"),
        ("224.0.0.1:80:80", "a port can't be published on the address 224.0.0.1"),
        ("80:80/foo", "invalid proto: foo"),
        (
            "8000-8002:80-81",
            "invalid ranges specified for container and host Ports: 80-81 and 8000-8002",
        ),
        ("published=80", "missing mandatory field 'target'"),
        ("published=80,targt=80", "invalid field key: targt"),
        (
            "target=80,mode=foo",
            "invalid publish mode value (foo): must be either 'ingress' or 'host'",
        ),
        ("target=80,protocol=foo", "invalid protocol value 'foo'"),
        ("target=x", "invalid target port (x): value must be an integer: invalid syntax"),
        ("", "no port specified: <empty>"),
    ],
)
def test_invalid_publish_is_rejected(text: str, message: str) -> None:
    with pytest.raises(ValueError) as error:
        parse_publish(text)
    assert str(error.value) == message


def test_mounts() -> None:
    mount = parse_mount("type=bind,src=/a,dst=/b,readonly,bind-propagation=rslave")
    assert mount == api.Mount(
        type=api.MOUNT_TYPE_BIND,
        source="/a",
        target="/b",
        read_only=True,
        bind_propagation="rslave",
    )
    mount = parse_mount("type=tmpfs,target=/t,tmpfs-size=1m,tmpfs-mode=700")
    assert (mount.tmpfs_size_bytes, mount.tmpfs_mode) == (1 << 20, 0o700)
    mount = parse_mount('src=v,dst=/v,"volume-label=l=1,2",volume-opt=o=1,volume-nocopy=false')
    assert dict(mount.volume_labels) == {"l": "1,2"}
    assert dict(mount.volume_options) == {"o": "1"}
    assert mount.type == api.MOUNT_TYPE_VOLUME


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("foo", "invalid field 'foo' must be a key=value pair"),
        ("foo=bar,target=/x", "unexpected key 'foo' in 'foo=bar'"),
        ("source=x", "target is required"),
        ("type=foo,target=/x", 'invalid mount type: "foo": use bind, volume, tmpfs'),
        ("type=npipe,target=/x", "mount type npipe is not supported yet"),
        ("type=bind,target=/x,ro=x", "invalid value for ro: x"),
        ("type=tmpfs,target=/x,tmpfs-mode=999", "invalid value for tmpfs-mode: 999"),
        (
            "type=bind,source=/a,target=/x,volume-nocopy",
            "cannot mix 'volume-*' options with mount type 'bind'",
        ),
        ("target=/x,image-subpath=a", "image-subpath is not supported yet"),
    ],
)
def test_invalid_mounts_are_rejected(text: str, message: str) -> None:
    with pytest.raises(ValueError) as error:
        parse_mount(text)
    assert str(error.value) == message


def test_small_values() -> None:
    assert parse_host("x:1.2.3.4") == "1.2.3.4 x"
    assert parse_host("x:::1") == "::1 x"
    assert parse_spread("spread=node.labels.z") == "node.labels.z"
    assert parse_ulimit("nofile=10:20") == api.Ulimit(name="nofile", soft=10, hard=20)
    assert parse_ulimit("core=-1") == api.Ulimit(name="core", soft=-1, hard=-1)
    assert merge_env(["A=1", "B=2", "A=3"]) == ["B=2", "A=3"]


@pytest.mark.parametrize(
    ("parse", "text", "message"),
    [
        (parse_host, "foo", 'bad format for add-host: "foo"'),
        (parse_host, "foo:bar", 'invalid IP address in add-host: "bar"'),
        (
            parse_ulimit,
            "nofile=2:1",
            "ulimit soft limit must be less than or equal to hard limit: 2 > 1",
        ),
        (parse_ulimit, "files=2", "invalid ulimit type: files"),
        (parse_mount, "type=tmpfs,\n dst=/t", "it must be a single line and not too long"),
        (parse_tmpfs, "/t:suid", "the option suid is not supported yet"),
        (parse_spread, "a=b", "unsupported placement preference a (only spread is supported)"),
    ],
)
def test_invalid_small_values_are_rejected(parse: Any, text: str, message: str) -> None:
    with pytest.raises(ValueError) as error:
        parse(text)
    assert str(error.value) == message


def test_capabilities() -> None:
    assert effective_capabilities(["A", "B"], ["B", "C"]) == (["A", "B"], ["C"])
    assert effective_capabilities(["A", "ALL"], []) == (["ALL"], [])
    assert updated_capabilities(["A"], ["B"], ["B"], ["A"]) == ([], [])
    assert updated_capabilities(["A"], [], ["C"], ["D"]) == (["A", "C"], ["D"])
    assert updated_capabilities(["A"], ["B"], ["RESET"], ["RESET"]) == ([], [])


def test_spec_with_only_an_image() -> None:
    assert created() == {
        "Name": "",
        "Labels": {},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "demo:1",
                "Args": ["a", "b"],
                "Init": False,
                "DNSConfig": {},
                "Isolation": "default",
            },
            "Resources": {"Limits": {}, "Reservations": {}},
            "Placement": {},
            "ForceUpdate": 0,
            "Runtime": "container",
        },
        "Mode": {"Replicated": {"Replicas": 1}},
        "EndpointSpec": {"Mode": "vip"},
    }


def test_every_flag_reaches_the_spec_that_docker_makes() -> None:
    """Docker produced engine/service_full.json from these same flags."""
    words = """
        --name full --replicas 2 --label a=b --container-label c=d --env X=1 --env Y --hostname h
        --user 1:2 --group 5 -w /tmp --tty --init --read-only --publish 8080:80
        --publish published=9000,target=90,mode=host,protocol=udp
        --mount type=tmpfs,target=/t,tmpfs-size=1m,tmpfs-mode=700
        --mount src=v,dst=/v,ro,volume-label=l=1,volume-driver=local,volume-opt=o=1,volume-nocopy
        --mount type=bind,src=/tmp,dst=/b,bind-propagation=rslave
        --constraint node.role==manager --placement-pref spread=node.labels.z
        --replicas-max-per-node 3 --generic-resource GPU=1
        --reserve-cpu .1 --reserve-memory 10m --limit-cpu .5
        --limit-memory 20m --limit-pids 50 --restart-condition on-failure --restart-delay 3s
        --restart-max-attempts 2 --restart-window 10s --update-delay 1s --update-parallelism 2
        --rollback-monitor 3s --health-cmd true --health-interval 2s --health-retries 4
        --health-timeout 1s --health-start-period 1s --stop-signal SIGINT --stop-grace-period 4s
        --host x:1.2.3.4 --dns 8.8.8.8 --dns-search ex.com --dns-option a:1 --cap-add NET_ADMIN
        --cap-drop ALL --sysctl net.x=1 --ulimit nofile=10:20 --log-driver json-file
        --log-opt max-size=1m --endpoint-mode vip
    """
    captured = ROOT / "tests/unit/model/docker/engine/service_full.json"
    expected = json.loads(captured.read_text())["Spec"]
    assert created(*words.split(), "--entrypoint", "sh -c") == expected


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (
            ("--restart-condition", "foo"),
            'invalid restart condition: "foo": use any, on-failure, none',
        ),
        (("--update-order", "foo"), 'invalid update order: "foo": use stop-first, start-first'),
        (("--log-opt", "a=b"), "--log-opt needs --log-driver"),
    ],
)
def test_invalid_flag_values_are_rejected(words: tuple[str, ...], message: str) -> None:
    with pytest.raises(CliError) as error:
        created(*words)
    assert str(error.value) == message


def test_swap_and_swappiness() -> None:
    spec = changed("--limit-memory 1g --memory-swap 512m --memory-swappiness 0")
    resources = spec.task.resources
    assert (resources.swap_bytes, resources.memory_swappiness) == (512 << 20, 0)
    spec = changed("--limit-memory 1g --memory-swappiness 7", "--memory-swappiness", "-1")
    assert not spec.task.resources.HasField("memory_swappiness")
    assert not spec.task.resources.HasField("swap_bytes")
    assert changed("--memory-swap -1").task.resources.swap_bytes == -1


def test_generic_resources_are_changed_by_their_kind() -> None:
    spec = changed(
        "--generic-resource gpu=1 --generic-resource ssd=2",
        *("--generic-resource-add", "gpu=3", "--generic-resource-rm", "ssd"),
    )
    found = [(g.kind, g.count) for g in spec.task.resources.reservations.generic]
    assert found == [("gpu", 3)]
    with pytest.raises(CliError, match="the service doesn't reserve a generic resource"):
        changed("--generic-resource gpu=1", "--generic-resource-rm", "fpga")


def test_an_update_without_flags_changes_nothing() -> None:
    flags = flags_of(create, "--name", "web", "--env", "A=1", "-p", "80:80", "demo:1")
    spec = create_spec(flags, "demo:1", ())
    assert updated(spec) == spec


def test_env_update_keeps_the_order() -> None:
    spec = changed("--env A=1 --env B=2 --env C=3", "--env-add", "B=4", "--env-rm", "A")
    assert list(spec.task.container.env) == ["B=4", "C=3"]


def test_update_of_labels() -> None:
    spec = changed(
        "--label a=1 --container-label c=1",
        *("--label-add", "b=2", "--label-rm", "a", "--container-label-rm", "c"),
    )
    assert dict(spec.annotations.labels) == {"b": "2"}
    assert not spec.task.container.labels


def test_update_of_ports() -> None:
    spec = changed("-p 8080:80 -p 9000:90", "--publish-rm", "80", "--publish-add", "8081:81")
    assert [(p.published_port, p.target_port) for p in spec.endpoint.ports] == [
        (8081, 81),
        (9000, 90),
    ]
    same = changed("-p 8080:80", "--publish-rm", "80", "--publish-add", "8080:80")
    assert [p.published_port for p in same.endpoint.ports] == [8080]


@pytest.mark.parametrize("hosts", ["0.0.0.0", "0.0.0.0 [::]", "[::] 0.0.0.0"])
def test_port_added_for_both_families_keeps_ipv6(hosts: str) -> None:
    values = [f"{host}:80:80" for host in hosts.split()]
    at_creation = changed(" ".join(f"-p {value}" for value in values))
    at_update = changed("-p 80:80", *(f"--publish-add={value}" for value in values))
    for spec in (at_creation, at_update):
        assert [port.ipv4_only for port in spec.endpoint.ports] == ["[::]" not in hosts]
    unnumbered = changed("", *(f"--publish-add={host}::80" for host in hosts.split()))
    assert [port.ipv4_only for port in unnumbered.endpoint.ports] == ["[::]" not in hosts]


def test_update_of_mounts_replaces_by_target() -> None:
    spec = changed(
        "--mount src=a,dst=/a --mount src=b,dst=/b",
        *("--mount-add", "src=c,dst=/a", "--mount-rm", "/b"),
    )
    assert [(mount.source, mount.target) for mount in spec.task.container.mounts] == [("c", "/a")]
    with pytest.raises(CliError, match="duplicate mount target"):
        changed("", "--mount-add", "src=a,dst=/a", "--mount-add", "src=b,dst=/a")


def test_no_healthcheck_false_restores_the_images_check() -> None:
    assert not changed(
        "--no-healthcheck", "--no-healthcheck=false"
    ).task.container.health_check.test
    assert not changed("--no-healthcheck=false").task.container.HasField("health_check")


def spec_with_files() -> api.ServiceSpec:
    """Return a spec with the secrets `key` and `pass` and the config `site`."""
    spec = api.ServiceSpec()
    container = spec.task.container
    container.secrets.add(secret_id="k1", secret_name="key").file.name = "pass"
    container.secrets.add(secret_id="k2", secret_name="pass").file.name = "pw.txt"
    container.configs.add(config_id="c1", config_name="site").file.name = "/etc/site.conf"
    return spec


@pytest.mark.parametrize(
    ("flag", "text", "left"),
    [
        ("--secret-rm", "key", ["pass", "site"]),
        ("--secret-rm", "pass", ["key", "site"]),
        ("--secret-rm", "k1", ["pass", "site"]),
        ("--secret-rm", "pw.txt", ["key", "site"]),
        ("--secret-rm", "/run/secrets/pw.txt", ["key", "site"]),
        ("--config-rm", "c1", ["key", "pass"]),
        ("--config-rm", "/etc/site.conf", ["key", "pass"]),
        ("--secret-rm", "", ["key", "pass", "site"]),
        ("--secret-rm", "site", ["key", "pass", "site"]),
    ],
)
def test_secret_is_removed_by_name_id_or_target(flag: str, text: str, left: list[str]) -> None:
    spec = spec_with_files()
    new = updated(spec, flag, text).task.container
    assert [*(s.secret_name for s in new.secrets), *(c.config_name for c in new.configs)] == left
    unused = removals_without_effect(spec, flags_of(update, flag, text, "web"))
    assert unused == ([f"{flag} {text}"] if len(left) == 3 else [])


_EVERYTHING = """
    --label a=1 --container-label a=1 --env A=1 --mount src=a,dst=/a --group 5 --host a:1.1.1.1
    --dns 8.8.8.8 --dns 1.1.1.1 --dns-search b.com --dns-search a.com --dns-option b --dns-option a
    --constraint node.role==worker --constraint node.id==a --placement-pref spread=node.labels.a
    --publish 8080:80 --sysctl a=1 --ulimit core=1
"""


@pytest.mark.parametrize(
    ("flag", "there", "missing", "shown"),
    [
        ("--label-rm", "a", "a=1", "a=1"),
        ("--container-label-rm", "a", "b", "b"),
        ("--env-rm", "A", "B", "B"),
        ("--mount-rm", "/a/", "a", "a"),
        ("--group-rm", "5", "6", "6"),
        ("--host-rm", "a", "b", "b"),
        ("--host-rm", "a:1.1.1.1", "a:1.1.1.2", "a:1.1.1.2"),
        ("--dns-rm", "1.1.1.1", "1.1.1.2", "1.1.1.2"),
        ("--dns-search-rm", "a.com", "c.com", "c.com"),
        ("--dns-option-rm", "a", "c", "c"),
        ("--constraint-rm", "node.id==a", "node.id==b", "node.id==b"),
        ("--placement-pref-rm", "spread=node.labels.a", "spread=node.labels.b", "node.labels.b"),
        ("--publish-rm", "80", "8080", "8080/tcp"),
        ("--sysctl-rm", "a", "b", "b"),
        ("--ulimit-rm", "core", "nofile", "nofile"),
    ],
)
def test_removal_of_a_missing_item_is_reported(
    flag: str, there: str, missing: str, shown: str
) -> None:
    spec = create_spec(flags_of(create, *_EVERYTHING.split(), "demo:1"), "demo:1", ())
    flags = flags_of(update, flag, there, flag, missing, "--env-add", "X=1", "web")
    assert removals_without_effect(spec, flags) == [f"{flag} {shown}"]


@pytest.mark.parametrize(
    ("published", "removed", "hints"),
    [
        ("8080:80", "8080", ["80/tcp"]),
        ("53:53/udp", "53", ["53/udp"]),
        ("published=8080,target=80,mode=host", "8080", ["target=80,protocol=tcp,mode=host"]),
        ("8080:80", "80", []),
        ("8080:80", "9090", []),
    ],
)
def test_missed_publish_rm_names_the_target_port(
    published: str, removed: str, hints: list[str]
) -> None:
    spec = create_spec(flags_of(create, "-p", published, "demo:1"), "demo:1", ())
    found = suggest_port_removals(spec, flags_of(update, "--publish-rm", removed, "web"))
    assert [hint.rpartition("--publish-rm ")[2] for hint in found] == hints
    for hint in hints:
        assert not changed(f"-p {published}", "--publish-rm", hint).endpoint.ports


def test_update_of_hosts() -> None:
    def hosts(*words: str) -> list[str]:
        spec = changed("--host x:1.0.0.2 --host x:1.0.0.1 --host y:1.0.0.1", *words)
        return list(spec.task.container.hosts)

    assert hosts("--host-rm", "x", "--host-add", "x:1.0.0.3") == ["1.0.0.1 y", "1.0.0.3 x"]
    assert hosts("--host-rm", "x:1.0.0.1") == ["1.0.0.2 x", "1.0.0.1 y"]
    assert hosts("--host-add", "a:1.0.0.1")[0] == "1.0.0.2 x"


def test_updated_lists_are_sorted_without_duplicates() -> None:
    spec = changed(
        "--constraint node.role==worker --host x:1.2.3.4 --dns 8.8.8.8 --group 5",
        *("--constraint-add", "node.id==a", "--constraint-rm", "node.role==worker"),
        *("--host-rm", "x", "--host-add", "y:1.1.1.1"),
        *("--dns-add", "1.1.1.1", "--dns-add", "8.8.8.8", "--group-add", "3"),
    )
    container = spec.task.container
    assert list(spec.task.placement.constraints) == ["node.id==a"]
    assert list(container.hosts) == ["1.1.1.1 y"]
    assert list(container.dns.nameservers) == ["1.1.1.1", "8.8.8.8"]
    assert list(container.groups) == ["3", "5"]


def test_update_of_single_values() -> None:
    spec = changed(
        "--limit-cpu 1 --limit-memory 10m --update-delay 1s --placement-pref spread=node.labels.a",
        *("--image", "demo:2", "--args", "sh -c 'a b'", "--replicas", "4", "--force"),
        *("--limit-cpu", "2", "--update-parallelism", "0", "--user", "", "--init=false"),
        *("--placement-pref-rm", "spread=node.labels.a", "--health-cmd", "true"),
        *("--placement-pref-add", "spread=node.labels.b"),
    )
    task = spec.task
    assert task.container.image == "demo:2"
    assert list(task.container.args) == ["sh", "-c", "a b"]
    assert spec.replicated.replicas == 4
    assert task.force_update == 1
    assert task.resources.limits.nano_cpus == 2_000_000_000
    assert task.resources.limits.memory_bytes == 10 << 20
    assert (spec.update.parallelism, spec.update.delay_ns) == (0, 1_000_000_000)
    assert task.container.HasField("init")
    assert not task.container.init
    assert [p.spread_descriptor for p in task.placement.preferences] == ["node.labels.b"]
    assert list(task.container.health_check.test) == ["CMD-SHELL", "true"]


def test_health_flag_reenables_a_disabled_check() -> None:
    spec = changed("--no-healthcheck", "--health-interval", "3s")
    assert list(spec.task.container.health_check.test) == []
    assert spec.task.container.health_check.interval_ns == 3_000_000_000
    assert list(changed("", "--no-healthcheck").task.container.health_check.test) == ["NONE"]


def test_a_global_service_has_no_replicas() -> None:
    with pytest.raises(
        SwarmError, match="replicas can only be used with replicated or replicated-job mode"
    ):
        changed("--mode global", "--replicas", "2")


@pytest.mark.parametrize(
    ("texts", "shown"),
    [
        (["8080:80"], "*:8080->80/tcp"),
        (["8081-8083:81-83", "30000:99"], "*:8081-8083->81-83/tcp, *:30000->99/tcp"),
        (["8000-8002:80"], "*:8000-8002->80/tcp"),
        (["80:80", "81:81", "82:80"], "*:80-81->80-81/tcp, *:82->80/tcp"),
        (["53:53/udp", "53:53"], "*:53->53/tcp, *:53->53/udp"),
        (["published=1-9,target=1-9,mode=host"], "*:1-9->1-9/tcp"),
    ],
)
def test_ports_of_a_list(texts: list[str], shown: str) -> None:
    assert ", ".join(format_ports(port for text in texts for port in parse_publish(text))) == shown


def test_every_flag_names_a_field_of_the_spec() -> None:
    for flag in FLAGS:
        if flag.field:
            attrgetter(flag.field)(api.ServiceSpec())


def test_unmatched_removal_is_reported_along_with_args() -> None:
    spec = create_spec(flags_of(create, "demo:1"), "demo:1", ["old"])
    flags = flags_of(update, "--args", "new", "--env-rm", "A", "web")
    assert removals_without_effect(spec, flags) == ["--env-rm A"]


def test_update_changes_and_removes_host_access() -> None:
    given = "--privileged --pid host --gpus all --device /dev/a --device /dev/b:/dev/c:r"
    container = changed(
        f"{given} --security-opt no-new-privileges",
        *("--privileged=false", "--pid", "private", "--ipc", "host", "--gpus", "none"),
        *("--device-rm", "/dev/c", "--security-opt", "seccomp=unconfined"),
    ).task.container
    assert (container.privileged, container.host_pid, container.host_ipc) == (False, False, True)
    assert [*container.devices, *container.device_requests] == [api.Device(source="/dev/a")]
    assert container.privileges == api.Privileges(seccomp_mode="unconfined")


def test_publish_rm_with_an_address_keeps_the_others() -> None:
    spec = changed("-p 127.0.0.1:80:80 -p [::1]:80:80", "--publish-rm", "127.0.0.1::80")
    assert format_ports(spec.endpoint.ports) == ["[::1]:80->80/tcp"]


def test_mount_takes_a_subpath() -> None:
    assert parse_mount("src=data,dst=/x,volume-subpath=a/b").volume_subpath == "a/b"


def with_domain(*words: str) -> api.ServiceSpec:
    flags = flags_of(create, "--name", "web", "--domain", "a.org:80", *words, "demo:1")
    return create_spec(flags, "demo:1", ())


def list_domains(spec: api.ServiceSpec) -> str:
    return " ".join(map(format_domain, spec.domains))


def test_domains_are_added_moved_and_removed() -> None:
    spec = updated(with_domain(), "--domain-add", "b.org")
    assert list_domains(spec) == "a.org:80 b.org:80"
    spec = updated(spec, "--domain-add", "b.org:81")
    assert list_domains(spec) == "a.org:80 b.org:81"
    assert updated(spec, "--domain-rm", "B.org") == with_domain()
    words = "--domain-rm", "a.org", "--domain-rm", "b.org", "--domain-rm", "c.org"
    assert not updated(spec, *words).domains
    assert removals_without_effect(spec, flags_of(update, *words, "web")) == ["--domain-rm c.org"]


def test_remaining_path_keeps_the_protections() -> None:
    spec = updated(with_domain(), "--domain-add", "a.org/api:81,strip_path=true")
    spec.domains[0].allow.append("::1/128")
    [path] = updated(spec, "--domain-rm", "a.org", "--domain-add", "a.org/api:82").domains
    assert path == api.Domain(
        name="a.org", path="/api", port=82, strip_path=True, allow=["::1/128"]
    )
    assert list_domains(updated(spec, "--domain-rm", "a.org/api")) == "a.org:80"


def test_domain_and_port_are_declared_open() -> None:
    words = "--domain-add", "a.org,open=true", "--publish-add", "published=1,target=80,open=true"
    spec = updated(with_domain(), *words)
    assert (spec.domains[0].open, spec.endpoint.ports[0].open) == (True, True)
    spec = updated(spec, "--domain-rm", "a.org", "--domain-add", "a.org", "--publish-add", "1:80")
    assert (spec.domains[0].open, spec.endpoint.ports[0].open) == (False, False)


def test_redirect_is_added_kept_and_removed() -> None:
    spec = updated(with_domain("--domain=www.a.org:80"), "--domain-add", "www.a.org=a.org")
    spec = updated(spec, "--domain-add", "*.a.org")
    assert list_domains(spec) == "*.a.org:80 a.org:80 www.a.org=a.org"
    with pytest.raises(CliError, match="remove the redirect"):
        updated(spec, "--domain-rm", "a.org")
    assert updated(spec, "--domain-rm", "www.a.org", "--domain-rm", "*.a.org") == with_domain()


@pytest.mark.parametrize(
    ("change", "port"),
    [
        ("--domain-add a.org", 80),
        ("--domain-add a.org:81", 81),
        ("--domain-add b.org", 80),
        ("--domain-rm a.org --domain-add a.org:81", 81),
    ],
)
def test_changed_domain_keeps_its_protections(change: str, port: int) -> None:
    passwords = {"ann": "{SHA}" + "a" * 27 + "="}
    domain = api.Domain(name="a.org", passwords=passwords, allow=["::1/128"], middlewares=["sso"])
    spec = with_domain()
    spec.domains[0].MergeFrom(domain)
    domain.port = port
    assert updated(spec, *change.split()).domains[0] == domain


def test_ports_are_counted_before_they_are_expanded() -> None:
    with pytest.raises(CliError, match="--publish has more than 33000 ports"):
        join_ports([parse_publish("1-30000:1-30000")] * 200)
