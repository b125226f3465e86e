"""Chooses the address at which the other nodes reach each new machine."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address

from swarm.client.errors import SwarmError
from swarm.client.machines.survey import Interface, Survey
from swarm.model.networks.networks import agent_port, partition_host_port
from swarm.model.text import join_names

# These lead only to a machine's own containers and virtual machines.
_BRIDGE = re.compile(r"(docker|podman|cni|virbr|lx[cd]br|incusbr|swarm).*|br-[0-9a-f]{12}")
# Private addresses of different subnets may belong to different sites, so public ones come first.
_KINDS = ("public", "private", "IPv6")


def check_address_flag(flag: str, value: str, machine_count: int) -> None:
    """Raise SwarmError unless a value such as "eth1:5000" can apply to each machine."""
    host, port = partition_host_port(value)
    if port and not (port.isdecimal() and int(port) > 0 and agent_port(int(port)) < 1 << 16):
        raise SwarmError(f"{flag} has the invalid port {port}.")
    with suppress(ValueError):
        if not ip_address(host).is_unspecified and machine_count > 1:
            raise SwarmError(f"{flag} applies to each machine, so name an interface.")


def choose_addresses(surveys: Sequence[Survey], known: Sequence[str]) -> list[str]:
    """Return an IP address for each machine, or raise SwarmError if the user must choose.

    A machine's own settings come first. `known` has the addresses of nodes that have joined.
    """
    given = [_find_given_address(survey) for survey in surveys]
    others = [survey for survey, address in zip(surveys, given, strict=True) if not address]
    found = iter(_choose_network(others, [*known, *filter(None, given)]))
    return [address or next(found) for address in given]


def _find_given_address(survey: Survey) -> str:
    wanted = partition_host_port(survey.advertise_addr)[0] or survey.listen_host
    with suppress(ValueError):
        return wanted and str(ip_address(wanted))
    if found := [one.address for one in survey.interfaces if one.name == wanted]:
        return str(min(found, key=lambda one: one.version).ip)
    raise SwarmError(
        f"{survey.hostname}: It has no address on {wanted}. It has {_describe(survey.interfaces)}."
    )


def _choose_network(surveys: Sequence[Survey], known: Sequence[str]) -> list[str]:
    # VirtualBox gives all its machines the same address.
    owners = Counter(one.address.ip for survey in surveys for one in survey.interfaces)
    usable = [
        [
            i
            for i in survey.interfaces
            if owners[i.address.ip] == 1 and not _BRIDGE.fullmatch(i.name)
        ]
        for survey in surveys
    ]
    members = [ip_address(address) for address in known]
    preferences = [_keep_shared_subnets(usable, members)]
    preferences += (
        [[one for one in own if _kind_of(one.address.ip) == kind] for own in usable]
        for kind in _KINDS
        if not members or kind in map(_kind_of, members)
    )
    choices = next(filter(all, preferences), None)
    if choices is not None and all(len({one.name for one in own}) == 1 for own in choices):
        return [str(own[0].address.ip) for own in choices]
    problem = "There are several networks" if choices else "No network was found"
    lines = [f"{problem} for the nodes to share. Choose one with --advertise-addr INTERFACE."]
    for survey, own in zip(surveys, choices or usable, strict=True):
        lines.append(f"    {survey.hostname} has {_describe(own)}")
    raise SwarmError("\n".join(lines))


def _keep_shared_subnets(
    usable: list[list[Interface]], members: Sequence[IPv4Address | IPv6Address]
) -> list[list[Interface]]:
    """Return each machine's interfaces in the private subnets that have all of the machines."""
    subnets = {
        i.address.network for own in usable for i in own if _kind_of(i.address.ip) == "private"
    }
    shared = {
        one for one in subnets if all(any(i.address.network == one for i in own) for own in usable)
    }
    if members:
        shared = {one for one in shared if any(address in one for address in members)}
    else:
        shared = {one for one in shared if not all(_is_on_public_card(one, own) for own in usable)}
    return [[one for one in own if one.address.network in shared] for own in usable]


def _is_on_public_card(subnet: IPv4Network | IPv6Network, own: Sequence[Interface]) -> bool:
    """Return True if a private subnet is on an interface that also has a public IPv4 address.

    Such a subnet serves the provider, as DigitalOcean's anchor addresses do. It may not connect
    the machines, and other customers may share it.
    """
    public_names = {one.name for one in own if _kind_of(one.address.ip) == "public"}
    return all(one.name in public_names for one in own if one.address.network == subnet)


def _kind_of(address: IPv4Address | IPv6Address) -> str:
    if address.version == 6:
        return "IPv6"
    return "public" if address.is_global else "private"


def _describe(interfaces: Sequence[Interface]) -> str:
    return join_names([f"{one.address} on {one.name}" for one in interfaces]) or "no address"
