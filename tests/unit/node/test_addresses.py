"""Tests for parsing and resolving listen and advertise addresses."""

import resource
import socket
from collections.abc import Iterable

import pytest

from swarm.model.networks.networks import join_host_port
from swarm.node.addresses import (
    Addresses,
    address_towards,
    is_local_address,
    resolve_addresses,
    split_host_port,
)
from swarm.node.errors import AddressError


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("10.0.0.1", ("10.0.0.1", 2377)),
        ("10.0.0.1:99", ("10.0.0.1", 99)),
        ("[::1]:99", ("::1", 99)),
        ("::1", ("::1", 2377)),
        ("manager", ("manager", 2377)),
    ],
)
def test_split(text: str, expected: tuple[str, int]) -> None:
    assert split_host_port(text, 2377) == expected


@pytest.mark.parametrize("text", ["10.0.0.1:x", "10.0.0.1:0", "10.0.0.1:65535", "10.0.0.1:²"])
def test_an_impossible_port_is_refused(text: str) -> None:
    with pytest.raises(AddressError, match="port"):
        split_host_port(text, 2377)


@pytest.mark.parametrize("host", ["10.0..5", ".example", "a" * 64 + ".example"])
def test_mistyped_host_gets_a_one_line_error(host: str) -> None:
    for text in (host, f"{host}:2377"):
        with pytest.raises(AddressError, match="is neither an IP address nor a valid name"):
            split_host_port(text, 2377)
    with pytest.raises(AddressError, match="is neither an IP address nor a valid name"):
        resolve_addresses("0.0.0.0", host)


def test_listen_address_is_advertised_by_default() -> None:
    assert resolve_addresses("127.0.0.9:3000", "") == Addresses("127.0.0.9", "127.0.0.9", 3000)
    assert resolve_addresses("0.0.0.0", "127.0.0.9").advertise_host == "127.0.0.9"


def test_the_two_ports_are_adjacent() -> None:
    addresses = Addresses("0.0.0.0", "10.0.0.1", 2377)
    assert addresses.join_address == "10.0.0.1:2377"
    assert addresses.node_address == "10.0.0.1:2378"
    assert join_host_port("::1", 1) == "[::1]:1"


def test_interface_name_resolves_to_its_address() -> None:
    assert resolve_addresses("lo", "").listen_host == "127.0.0.1"


def test_unreachable_and_unknown_addresses_are_refused() -> None:
    with pytest.raises(AddressError, match="advertise"):
        resolve_addresses("127.0.0.1", "0.0.0.0")
    with pytest.raises(
        AddressError, match="is not an IP address, a network interface or a known host name"
    ):
        resolve_addresses("no-such-host.invalid", "")


def test_local_address_is_found_by_route_to_a_peer() -> None:
    assert address_towards(["no-such-host.invalid", "127.0.0.7:2377"]) == "127.0.0.1"
    assert address_towards(["no-such-host.invalid:1"]) == ""


def test_ipv6_only_machine_advertises_its_ipv6_address(monkeypatch: pytest.MonkeyPatch) -> None:
    def towards(remotes: Iterable[str]) -> str:
        return next(("fd00::7" for remote in remotes if remote.startswith("[")), "")

    monkeypatch.setattr("swarm.node.addresses.address_towards", towards)
    assert resolve_addresses("[::]", "").join_address == "[fd00::7]:2377"
    assert resolve_addresses("0.0.0.0", "").advertise_host != "fd00::7"


def test_address_stays_local_without_free_descriptors() -> None:
    """A manager that runs out of file descriptors must not think that it has lost its address."""
    assert is_local_address("127.0.0.1")
    assert not is_local_address("203.0.113.7")
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    with socket.socket() as last:
        resource.setrlimit(resource.RLIMIT_NOFILE, (last.fileno(), before[1]))
        try:
            found = is_local_address("127.0.0.1")
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, before)
    assert found
