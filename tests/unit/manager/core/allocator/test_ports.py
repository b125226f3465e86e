"""Tests for allocating published ports, keeping them across updates and reporting conflicts."""

from unittest.mock import Mock

import pytest

from swarm import api
from swarm.manager.core.allocator.ports import FIRST, LAST, PortUnavailable, allocate_ports
from swarm.manager.core.store import Draft, Store
from swarm.manager.core.store import ports as store_ports


def view_with(*services: api.Service) -> Draft:
    draft = Draft(Store())
    for service in services:
        draft.create(service)
    return draft


def service(key: str, *ports: api.PortConfig) -> api.Service:
    return api.Service(id=key, name=f"name-{key}", ports=ports)


def numbers(ports: list[api.PortConfig]) -> list[int]:
    return [port.published_port for port in ports]


def test_port_search_begins_at_start_and_wraps_around() -> None:
    view = view_with(service("a", api.PortConfig(published_port=LAST)))
    wanted = [api.PortConfig(target_port=80), api.PortConfig(target_port=81)]
    assert numbers(allocate_ports(view, wanted, LAST - FIRST)) == [FIRST, FIRST + 1]
    assert numbers(allocate_ports(view, wanted, 7)) == [FIRST + 7, FIRST + 8]
    assert numbers(wanted) == [0, 0]


def test_picked_port_avoids_requested_ports() -> None:
    wanted = [api.PortConfig(target_port=80), api.PortConfig(target_port=81, published_port=FIRST)]
    assert numbers(allocate_ports(view_with(), wanted, 0)) == [FIRST + 1, FIRST]


def test_protocols_have_ports_of_their_own() -> None:
    view = view_with(service("a", api.PortConfig(published_port=FIRST)))
    wanted = [api.PortConfig(target_port=53, protocol=api.PROTOCOL_UDP)]
    assert numbers(allocate_ports(view, wanted, 0)) == [FIRST]


def test_picked_port_survives_an_update() -> None:
    current = service("a", api.PortConfig(target_port=80, published_port=FIRST + 5))
    wanted = [api.PortConfig(target_port=79), api.PortConfig(target_port=80)]
    assert numbers(allocate_ports(view_with(current), wanted, 5, current)) == [FIRST + 6, FIRST + 5]


@pytest.mark.parametrize("host_ips", [("", ""), ("10.0.0.1", "10.0.0.2")])
def test_target_published_twice_keeps_both_ports(host_ips) -> None:
    wanted = [api.PortConfig(target_port=80, host_ip=host_ip) for host_ip in host_ips]
    picked = allocate_ports(view_with(), wanted, 0)
    current = service("a", *picked)
    assert allocate_ports(view_with(current), wanted, 0, current) == picked


@pytest.mark.parametrize(
    ("number", "mode"), [(8080, api.PUBLISH_MODE_INGRESS), (LAST, api.PUBLISH_MODE_HOST)]
)
def test_port_that_was_not_picked_is_given_up(number, mode) -> None:
    current = service("a", api.PortConfig(target_port=80, published_port=number, publish_mode=mode))
    wanted = [api.PortConfig(target_port=80)]
    assert numbers(allocate_ports(view_with(current), wanted, 0, current)) == [FIRST]


def test_service_can_reuse_its_own_port() -> None:
    current = service("a", api.PortConfig(target_port=80, published_port=8080))
    wanted = [api.PortConfig(target_port=81, published_port=8080)]
    assert numbers(allocate_ports(view_with(current), wanted, 0, current)) == [8080]


def test_port_conflict_names_the_other_service() -> None:
    view = view_with(service("a", api.PortConfig(published_port=8080)))
    with pytest.raises(PortUnavailable) as refused:
        allocate_ports(view, [api.PortConfig(target_port=80, published_port=8080)], 0)
    assert str(refused.value).startswith(
        "port '8080' is already in use by service 'name-a' (a) as an ingress port"
    )


def test_ports_of_other_service_are_read_once(monkeypatch: pytest.MonkeyPatch) -> None:
    def ports_on(host_ip: str) -> list[api.PortConfig]:
        return [api.PortConfig(published_port=8000 + n, host_ip=host_ip) for n in range(200)]

    view = view_with(service("a", *ports_on("10.0.0.1")))
    monkeypatch.setattr(store_ports, "port_key", port_key := Mock(wraps=store_ports.port_key))
    assert allocate_ports(view, ports_on("10.0.0.2"), 0) == ports_on("10.0.0.2")
    assert port_key.call_count <= 10 * 200


def test_host_mode_is_left_to_the_node() -> None:
    held = api.PortConfig(target_port=80, published_port=8080, publish_mode=api.PUBLISH_MODE_HOST)
    wanted = [held, api.PortConfig(target_port=81, publish_mode=api.PUBLISH_MODE_HOST)]
    assert allocate_ports(view_with(service("a", held)), wanted, 0) == wanted


def test_host_port_conflicts_with_existing_ingress_port() -> None:
    view = view_with(service("a", api.PortConfig(published_port=8080)))
    wanted = api.PortConfig(target_port=80, published_port=8080, publish_mode=api.PUBLISH_MODE_HOST)
    with pytest.raises(PortUnavailable, match="in use by service 'name-a'"):
        allocate_ports(view, [wanted], 0)


def test_ingress_port_conflicts_with_existing_host_port() -> None:
    held = api.PortConfig(target_port=80, published_port=8080, publish_mode=api.PUBLISH_MODE_HOST)
    view = view_with(service("a", held))
    with pytest.raises(PortUnavailable) as refused:
        allocate_ports(view, [api.PortConfig(target_port=80, published_port=8080)], 0)
    assert str(refused.value).startswith(
        "port '8080' is already in use by service 'name-a' (a) as a host-published port (tcp)"
    )


def test_services_can_share_a_host_port() -> None:
    held = api.PortConfig(target_port=80, published_port=8080, publish_mode=api.PUBLISH_MODE_HOST)
    assert allocate_ports(view_with(service("a", held)), [held], 0) == [held]


def test_a_port_in_host_mode_is_not_picked() -> None:
    held = api.PortConfig(target_port=80, published_port=FIRST, publish_mode=api.PUBLISH_MODE_HOST)
    picked = allocate_ports(view_with(service("a", held)), [api.PortConfig(target_port=80)], 0)
    assert numbers(picked) == [FIRST + 1]
    own = api.PortConfig(
        target_port=81, published_port=FIRST + 1, publish_mode=api.PUBLISH_MODE_HOST
    )
    current = service("b", api.PortConfig(target_port=80, published_port=FIRST + 1))
    again = allocate_ports(view_with(current), [own, api.PortConfig(target_port=80)], 1, current)
    assert numbers(again) == [FIRST + 1, FIRST + 2]


def test_exhausted_port_range_is_an_error() -> None:
    held = [api.PortConfig(published_port=number) for number in range(FIRST, LAST + 1)]
    with pytest.raises(PortUnavailable, match="Choose a published port yourself"):
        allocate_ports(view_with(service("a", *held)), [api.PortConfig(target_port=80)], 3)


def test_a_port_is_free_only_on_another_address() -> None:
    view = view_with(service("a", api.PortConfig(published_port=80, host_ip="10.0.0.1")))
    assert allocate_ports(view, [api.PortConfig(published_port=80, host_ip="10.0.0.2")], 0)
    for host_ip in ("", "10.0.0.1"):
        with pytest.raises(PortUnavailable, match="already in use by service 'name-a'"):
            allocate_ports(view, [api.PortConfig(published_port=80, host_ip=host_ip)], 0)
