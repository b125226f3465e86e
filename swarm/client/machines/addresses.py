"""Chooses the address at which the other nodes reach each new machine."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address

from swarm.client.errors import SwarmError
from swarm.client.machines.survey import Interface, Survey
from swarm.model.units import join_names

# These lead only to a machine's own containers and virtual machines.
_BRIDGE = re.compile(r"(docker|podman|cni|virbr|lx[cd]br|incusbr|swarm).*|br-[0-9a-f]{12}")
# Private addresses of different subnets may belong to different sites, so public ones come first.
_KINDS = ("public", "private", "IPv6")


def choose_addresses(surveys: Sequence[Survey], wanted: str, known: Sequence[str]) -> list[str]:
    """Return an IP address for each machine, or raise SwarmError if the user must choose.

    `wanted` is the value of --advertise-addr. `known` has the addresses of the cluster's managers.
    """
    if wanted:
        return _apply_flag(surveys, wanted)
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
    managers = [ip_address(address) for address in known]
    preferences = [_keep_shared_subnets(usable, managers)]
    preferences += (
        [[one for one in own if _kind_of(one.address.ip) == kind] for own in usable]
        for kind in _KINDS
        if not managers or kind in map(_kind_of, managers)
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
    usable: list[list[Interface]], managers: Sequence[IPv4Address | IPv6Address]
) -> list[list[Interface]]:
    """Return each machine's interfaces in the private subnets that have all of the machines."""
    subnets = {
        i.address.network for own in usable for i in own if _kind_of(i.address.ip) == "private"
    }
    shared = {
        subnet
        for subnet in subnets
        if all(any(one.address.network == subnet for one in own) for own in usable)
        and (not managers or any(address in subnet for address in managers))
    }
    return [[one for one in own if one.address.network in shared] for own in usable]


def _apply_flag(surveys: Sequence[Survey], wanted: str) -> list[str]:
    try:
        address = ip_address(wanted)
    except ValueError:
        pass
    else:
        if len(surveys) > 1:
            raise SwarmError("--advertise-addr applies to each machine, so name an interface.")
        return [str(address)] * len(surveys)
    found = [[one.address for one in survey.interfaces if one.name == wanted] for survey in surveys]
    problems = [
        f"{survey.hostname}: It has no address on {wanted}. It has {_describe(survey.interfaces)}."
        for survey, own in zip(surveys, found, strict=True)
        if not own
    ]
    if problems:
        raise SwarmError("\n".join(problems))
    return [str(min(own, key=lambda one: one.version).ip) for own in found]


def _kind_of(address: IPv4Address | IPv6Address) -> str:
    if address.version == 6:
        return "IPv6"
    return "public" if address.is_global else "private"


def _describe(interfaces: Sequence[Interface]) -> str:
    return join_names([f"{one.address} on {one.name}" for one in interfaces]) or "no address"
