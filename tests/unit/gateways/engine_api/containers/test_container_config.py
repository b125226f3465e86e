"""The body of `POST /containers/create` becomes the spec of a container."""

import pytest

from swarm import api
from swarm.gateways.engine_api.containers.config import container_spec_from_json
from swarm.model.docker.container import container_to_json
from swarm.model.docker.json_values import ApiError, Json
from swarm.model.docker.original_settings import ORIGINAL_SETTINGS_LABEL
from swarm.model.docker.public_fields import FIELDS_BY_PATH, select_fields
from swarm.model.docker.service import service_to_json
from swarm.model.services.containers import Container
from swarm.model.stacks.stacks import ANONYMOUS_LABEL


def spec_of(**host: object) -> api.ServiceSpec:
    return container_spec_from_json({"Image": "app", "HostConfig": host}, {})[0]


def inspect(spec: api.ServiceSpec) -> Json:
    return container_to_json(Container(api.Service(id="a"), spec, None))


@pytest.mark.parametrize(
    "host",
    [
        {"RestartPolicy": {"Name": "unless-stopped", "MaximumRetryCount": 0}},
        {"RestartPolicy": {"Name": "always", "MaximumRetryCount": 0}},
        {"Binds": ["data:/data:rw"], "Mounts": [{"Type": "tmpfs", "Target": "/t"}]},
        {"Binds": ["/etc:/host:ro"], "Mounts": None},
        {"CpusetCpus": "0-1"},
        {"Tmpfs": {"/run": "size=1m"}, "ShmSize": 2**20, "Mounts": None},
        {"CpuQuota": 50_000, "CpuPeriod": 100_000, "NanoCpus": 0},
        {"Memory": 2**26, "MemorySwap": -1, "MemorySwappiness": 0},
        {"DeviceRequests": [{"Count": -1, "Capabilities": [["gpu"]]}], "PublishAllPorts": True},
    ],
)
def test_inspect_returns_host_config_as_it_was_sent(host: Json) -> None:
    shown = inspect(spec_of(**host))["HostConfig"]
    assert {key: shown.get(key) for key in host} == host


def test_inspect_returns_config_as_it_was_sent() -> None:
    body: Json = {"Image": "app", "Hostname": "db", "Domainname": "lan", "Volumes": {"/cache": {}}}
    spec, _ = container_spec_from_json(body, {})
    spec.task.container.image = "app:latest"  # Managers add the tag.
    shown = inspect(spec)["Config"]
    assert {key: shown[key] for key in body} == body


def test_deployers_label_adds_no_host_access_to_inspect() -> None:
    forged = spec_of(Binds=["/:/host"], DeviceRequests=[{"Count": -1, "Driver": "nvidia"}])
    spec = spec_of(Binds=["shop_data:/data"])
    spec.annotations.labels.update(forged.annotations.labels)
    spec.confined = True
    shown = str(inspect(spec)["HostConfig"])
    assert ("shop_data" in shown, "/host" in shown, "nvidia" in shown) == (True, False, False)


def test_inspect_lists_volumes_of_image_and_client() -> None:
    spec, _ = container_spec_from_json({"Volumes": {"/cache": {}}}, {})
    image: Json = {"Config": {"Volumes": {"/db": {}}}}
    shown = container_to_json(Container(api.Service(id="a"), spec, None), image)
    assert shown["Config"]["Volumes"] == {"/db": {}, "/cache": {}}


@pytest.mark.parametrize("text", ["", "[1]", "{"])
def test_inspect_ignores_damaged_settings_label(text: str) -> None:
    spec = spec_of()
    spec.annotations.labels[ORIGINAL_SETTINGS_LABEL] = text
    assert inspect(spec) == inspect(spec_of())


def test_limited_sockets_hide_original_settings() -> None:
    shown = service_to_json(api.ServiceView(spec=spec_of(Binds=["/private:/data"])))
    assert "/private" in str(shown["Spec"]["Labels"])
    assert "/private" not in str(select_fields(shown, FIELDS_BY_PATH["/services/{id}"]))


def test_access_to_the_host_is_passed_on() -> None:
    spec = spec_of(
        Privileged=True,
        PidMode="host",
        NetworkMode="host",
        Devices=[{"PathOnHost": "/dev/fuse"}],
        DeviceRequests=[{"Count": -1, "Capabilities": [["gpu"]]}],
        Binds=["/new:/data:ro"],
    )
    container = spec.task.container
    assert (container.privileged, container.host_pid) == (True, True)
    assert [network.network_id for network in spec.task.networks] == ["host"]
    assert list(container.devices) == [api.Device(source="/dev/fuse")]
    assert list(container.device_requests) == [api.DeviceRequest(count=-1, capabilities=["gpu"])]
    assert [(m.source, m.read_only, m.bind_create_source) for m in container.mounts] == [
        ("/new", True, True)
    ]


def test_port_keeps_its_address_and_protocol() -> None:
    [port] = spec_of(
        PortBindings={"53/udp": [{"HostIp": "127.0.0.1", "HostPort": "5353"}]}
    ).endpoint.ports
    assert (port.host_ip, port.published_port, port.target_port) == ("127.0.0.1", 5353, 53)
    assert port.protocol == api.PROTOCOL_UDP


def test_port_bound_for_both_families_is_one_port() -> None:
    addresses = [{"HostIp": host, "HostPort": "8080"} for host in ("0.0.0.0", "::")]
    [port] = spec_of(PortBindings={"80/tcp": addresses}).endpoint.ports
    assert (port.host_ip, port.ipv4_only) == ("", False)


def test_ports_chosen_by_the_cluster_are_not_merged() -> None:
    assert len(spec_of(PortBindings={"80/tcp": [{}, {}]}).endpoint.ports) == 2


def test_too_many_ports_are_refused_despite_duplicates() -> None:
    with pytest.raises(ApiError, match="at most 33000 ports"):
        spec_of(PortBindings={"80/tcp": [{"HostPort": "1-20000"}] * 2})


def test_range_of_host_ports_leads_to_one_target() -> None:
    ports = spec_of(PortBindings={"80/tcp": [{"HostPort": "8000-8001"}]}).endpoint.ports
    assert [(port.published_port, port.target_port) for port in ports] == [(8000, 80), (8001, 80)]


def test_empty_entrypoint_replaces_that_of_the_image() -> None:
    spec, _ = container_spec_from_json({"Entrypoint": [""], "Cmd": ["ls", "/"]}, {})
    assert (list(spec.task.container.command), list(spec.task.container.args)) == (["ls"], ["/"])


@pytest.mark.parametrize(
    ("host", "said"),
    [
        ({"VolumesFrom": ["db"]}, "VolumesFrom is not supported"),
        ({"BlkioDeviceWriteBps": [{"Path": "/dev/sda", "Rate": 1}]}, "WriteBps is not supported"),
        ({"FutureLimit": 1}, "FutureLimit is not supported"),
        ({"MemorySwap": 1 << 30}, "Set both"),
        ({"NetworkMode": "container:vpn"}, "share another's network"),
        ({"PidMode": "container:db"}, "PidMode container:db is not supported"),
        ({"AutoRemove": True, "RestartPolicy": {"Name": "always"}}, "with restart policy"),
        ({"PortBindings": {"80/tcp": [{"HostPort": "9-1"}]}}, "invalid port"),
        ({"Memory": "much"}, "whole number"),
    ],
)
def test_setting_that_cannot_work_is_refused(host: dict[str, object], said: str) -> None:
    with pytest.raises(ValueError, match=said):
        spec_of(**host)


def join(network: str, **endpoint: object) -> api.NetworkReference:
    body = {
        "HostConfig": {"NetworkMode": network},
        "NetworkingConfig": {"EndpointsConfig": {network: endpoint}},
    }
    return container_spec_from_json(body, {})[0].task.networks[0]


def test_fixed_address_needs_ipv4_and_a_created_network() -> None:
    assert join("back", IPAMConfig={"IPv4Address": "10.9.0.5"}).fixed_address == "10.9.0.5"
    with pytest.raises(ValueError, match="IPv6Address is not supported"):
        join("back", IPAMConfig={"IPv6Address": "fd00::5"})
    for network in ("default", "host"):
        with pytest.raises(ValueError, match="needs a network that you created"):
            join(network, IPAMConfig={"IPv4Address": "10.9.0.5"})


def test_links_of_the_endpoint_and_the_host_config_count() -> None:
    assert join("back", Links=["db:sql"]).links == ["db:sql"]
    assert spec_of(NetworkMode="back", Links=["/db:/web/sql"]).task.networks[0].links == ["db:sql"]
    with pytest.raises(ValueError, match="Links need a network"):
        spec_of(Links=["db:sql"])


def test_setting_that_only_tunes_is_ignored_with_a_warning() -> None:
    _, warnings = container_spec_from_json({"HostConfig": {"CpuShares": 512}}, {})
    assert warnings == ["CpuShares is not supported, and was ignored."]


def test_anonymous_volumes_get_names_that_outlive_it() -> None:
    image = {"Volumes": {"/db/": {}, "/named": {}}}
    body = {"Volumes": {"/cache": {}}, "HostConfig": {"Binds": ["kept:/named/"]}}
    named, *anonymous = container_spec_from_json(body, image)[0].task.container.mounts
    assert (named.source, named.volume_labels) == ("kept", {})
    assert [(m.target, len(m.source), [*m.volume_labels]) for m in anonymous] == [
        ("/cache", 64, [ANONYMOUS_LABEL]),
        ("/db", 64, [ANONYMOUS_LABEL]),
    ]


def test_volumes_of_run_rm_go_with_the_container() -> None:
    assert [m.source for m in spec_of(AutoRemove=True, Binds=["/a"]).task.container.mounts] == [""]
