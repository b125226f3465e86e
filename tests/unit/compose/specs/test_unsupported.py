"""Tests that no key that protects something is ignored."""

import pytest

from swarm.compose.errors import ComposeError
from swarm.compose.project import format_notes
from swarm.compose.specs.fields import Fields
from tests.support.fakes.compose_files import Files

VOLUME = "volumes: [{type: volume, source: v, target: /v, volume: {subpath: %s}}]"
BRIDGE = "com.docker.network.bridge"


def with_service(line: str) -> str:
    return f"services:\n  web:\n    image: x\n    {line}\n  vpn: {{image: x}}\nvolumes: {{v: }}\n"


def with_network(settings: str) -> str:
    return f"services: {{web: {{image: x}}}}\nnetworks:\n  default:\n    {settings}\n"


@pytest.mark.parametrize(
    "line",
    [
        "network_mode: service:vpn",
        "network_mode: container:vpn",
        "network_mode: backend",
        "userns_mode: keep-id",
        "runtime: runsc",
        "isolation: hyperv",
        "umask: 0077",
        "cgroup_parent: limited.slice",
        "ipc: none",
        "storage_opt: {size: 1G}",
        "blkio_config: {device_write_bps: [{path: /dev/sda, rate: 1mb}]}",
        "memswap_limit: 1g",
        "post_start: [{command: firewall}]",
        "pre_stop: [{command: flush}]",
        "security_opt: [no-new-privilege]",
        "tmpfs: /run:size=10%",
        "tmpfs: /run:nr_inodes=9",
        "volumes: ['v:/v:readonly,cached']",
        "volumes: ['./a:/a:noexec']",
        "volumes: [{type: bind, source: /a, target: /a, bind: {recursive: disabled}}]",
        "volumes: [{type: volume, target: /v, volume: {subpath: a}}]",
        "volumes: [{type: cluster, source: 'group:g', target: /v}]",
        VOLUME % "a/../../b",
        VOLUME % "/etc",
        "volumes_from: ['vpn:readonly']",
        "build: {network: none}",
        "build: {ulimits: {nproc: 9}}",
        "networks: {default: {gw_priority: 1}}",
        "networks: {default: {driver_opts: {com.docker.network.endpoint.sysctls: a=0}}}",
    ],
)
def test_protective_key_is_refused_with_its_line(files: Files, line: str) -> None:
    key = line.partition(":")[0]
    assert files.refused(with_service(line)).startswith(f"compose.yml:4: services.web.{key}")


@pytest.mark.parametrize(
    "line",
    [
        "userns_mode: host",
        "runtime: ''",
        "umask: 0022",
        "storage_opt: {}",
        "cpu_shares: 512",
        "blkio_config: {weight: 300}",
        "volumes: ['./a:/a:cached', './b:/b:z', 'v:/v:Z']",
        "ipc: shareable",
        "oom_kill_disable: false",
        "build: {cache_from: [a]}",
    ],
)
def test_key_that_nobody_misses_gets_no_note(files: Files, line: str) -> None:
    assert files.stack(with_service(line)).notes == []


@pytest.mark.parametrize(
    "line", ["runtime: nvidia", "umask: 0002", "domainname: a", "build: {network: host}"]
)
def test_harmless_key_gets_a_warning(files: Files, line: str) -> None:
    (note,) = files.stack(with_service(line)).notes
    assert "ignored" in note.text


def test_notes_of_one_kind_share_a_line(files: Files) -> None:
    services = "".join(f"  s{n}: {{image: x, uts: host, cgroup: host}}\n" for n in range(11))
    assert format_notes(files.stack(f"services:\n{services}").notes) == [
        "compose.yml:2,3,4,5,6,7,8,9 and 3 more: These settings are ignored: uts, cgroup"
    ]


@pytest.mark.parametrize(
    "settings",
    [
        "driver: macvlan",
        "enable_ipv4: false",
        "{external: true, internal: true}",
        f"driver_opts: {{{BRIDGE}.enable_icc: 'false'}}",
        f"driver_opts: {{{BRIDGE}.enable_ip_masquerade: 'false'}}",
        f"driver_opts: {{{BRIDGE}.host_binding_ipv4: 127.0.0.1}}",
    ],
)
def test_protective_setting_of_a_network_is_refused(files: Files, settings: str) -> None:
    assert files.refused(with_network(settings)).startswith("compose.yml:4: networks.default.")


def test_harmless_options_of_a_network_get_warnings(files: Files) -> None:
    options = (
        f"{BRIDGE}.enable_icc: 'true', {BRIDGE}.name: br0, com.docker.network.driver.mtu: 1400"
    )
    assert len(files.stack(with_network(f"driver_opts: {{{options}}}")).notes) == 3


def test_secret_with_a_driver_is_refused(files: Files) -> None:
    files.write("key", "x")
    text = with_service("secrets: [key]") + "secrets: {key: {file: key, driver: vault}}"
    assert "secrets.key.driver has the value vault" in files.refused(text)


def test_key_without_a_rule_is_refused(files: Files) -> None:
    files.write("compose.yml", with_service("cpu_shares: 2"))
    fields = Fields(files.load().services["web"].without("image"), "web")
    with pytest.raises(ComposeError, match="cpu_shares has the value 2, which is not supported"):
        fields.unread_notes({})


def test_fine_limits_are_applied(files: Files) -> None:
    keys = "cpu_quota: 25000, cpu_period: 50000, cpuset: '0-1', mem_swappiness: 0"
    memory = "memswap_limit: 3m, deploy: {resources: {limits: {memory: 1m}}}"
    resources = files.spec(f"services: {{web: {{image: x, {keys}, {memory}}}}}").task.resources
    assert (resources.limits.nano_cpus, resources.cpuset) == (500_000_000, "0-1")
    assert resources.swap_bytes == 2 << 20
    assert resources.HasField("memory_swappiness")


def test_service_on_the_bridge_joins_no_network(files: Files) -> None:
    assert not files.spec(with_service("network_mode: bridge")).task.networks


def test_subpath_is_kept(files: Files) -> None:
    (mount,) = files.spec(with_service(VOLUME % "public")).task.container.mounts
    assert mount.volume_subpath == "public"


def test_read_only_works_without_its_comma(files: Files) -> None:
    mounts = files.spec(with_service("volumes: ['v:/a:roz', 'v:/b:rwz']")).task.container.mounts
    assert [mount.read_only for mount in mounts] == [True, False]
