"""Parsers for simple flag values: labels, variables, hosts, limits and capabilities.

They raise ValueError with the same messages as the `opts` package of docker/cli.
"""

from __future__ import annotations

import csv
import re
import shlex
from collections.abc import Iterable, Mapping

from swarm import api
from swarm.cli.framework.flags import INT, UINT, Value
from swarm.model.containers.devices import parse_gpus
from swarm.model.networks import domains
from swarm.model.networks.networks import HOST_GATEWAY, is_ip_address
from swarm.model.quantities import parse_bytes
from swarm.model.time.durations import parse_duration

_ULIMITS = frozenset(
    [
        "core",
        "cpu",
        "data",
        "fsize",
        "locks",
        "memlock",
        "msgqueue",
        "nice",
        "nofile",
        "nproc",
        "rss",
        "rtprio",
        "rttime",
        "sigpending",
        "stack",
    ]
)
_DOMAIN = r"[a-zA-Z0-9_]([a-zA-Z0-9_-]*[a-zA-Z0-9_])?(\.[a-zA-Z0-9_-]+)*\.?"
ALL_CAPABILITIES = "ALL"
RESET_CAPABILITIES = "RESET"


def comma_separated(text: str) -> list[str]:
    """Split the value of a flag such as --mount at commas outside double quotes."""
    try:
        return next(csv.reader([text]), list[str]())
    except csv.Error:
        raise ValueError("it must be a single line and not too long") from None


def parse_env(text: str) -> str:
    """Validate NAME=value, or a bare NAME whose value `resolve_env` fills in later."""
    if not text or text.startswith("="):
        raise ValueError(f"invalid environment variable: {text}")
    return text


def parse_label(text: str) -> str:
    if text.startswith("=") or not text:
        raise ValueError(f"invalid label '{text}': empty name")
    return text


def parse_command(text: str) -> list[str]:
    """Split a command into words as a shell does."""
    try:
        return shlex.split(text)
    except ValueError:
        raise ValueError("EOF found when expecting closing quote") from None


def parse_spread(text: str) -> str:
    """Parse a placement preference such as "spread=node.labels.zone"."""
    fields = text.split("=")
    if len(fields) != 2:
        raise ValueError('placement preference must be of the format "<strategy>=<arg>"')
    if fields[0] != "spread":
        raise ValueError(f"unsupported placement preference {fields[0]} (only spread is supported)")
    return fields[1]


def parse_namespace_mode(text: str) -> bool:
    """Parse the value of --pid or --ipc. Return True if the node's namespace is shared."""
    if text not in ("host", "private", ""):
        raise ValueError('only "host" and "private" are supported')
    return text == "host"


def parse_gpu_requests(text: str) -> list[api.DeviceRequest]:
    """Parse the value of --gpus. "none" gives an empty list, which removes a service's GPUs."""
    return [] if text in ("", "none") else [parse_gpus(text)]


def parse_ulimit(text: str) -> api.Ulimit:
    """Parse a ulimit written as NAME=SOFT[:HARD]."""
    name, equals, limits = text.partition("=")
    if not equals:
        raise ValueError(f"invalid ulimit argument: {text}")
    if name not in _ULIMITS:
        raise ValueError(f"invalid ulimit type: {name}")
    soft_text, colon, hard_text = limits.partition(":")
    try:
        soft = int(soft_text)
        hard = int(hard_text) if colon else soft
    except ValueError:
        raise ValueError(f"invalid ulimit argument: {text}") from None
    if hard != -1 and (soft > hard or soft == -1):
        raise ValueError(
            f"ulimit soft limit must be less than or equal to hard limit: {soft} > {hard}"
        )
    return api.Ulimit(name=name, soft=soft, hard=hard)


def parse_host(text: str) -> str:
    """Convert HOST:IP or HOST=IP to the /etc/hosts line "IP HOST"."""
    name, address = re.split("[:=]", text, maxsplit=1) if re.search("[:=]", text) else (text, "")
    if not name or not address:
        raise ValueError(f'bad format for add-host: "{text}"')
    address = address.removeprefix("[").removesuffix("]")
    if address != HOST_GATEWAY and not is_ip_address(address):
        raise ValueError(f'invalid IP address in add-host: "{address}"')
    return f"{address} {name}"


def parse_host_removal(text: str) -> tuple[str, str]:
    """Split the HOST[:IP] value of --host-rm. An empty address matches any address."""
    name, _, address = text.replace("=", ":", 1).partition(":")
    return name, address.removeprefix("[").removesuffix("]")


def parse_network(text: str) -> api.NetworkReference:
    """Parse a network's name or ID, or the long form "name=front,alias=www,alias=shop"."""
    reference = api.NetworkReference()
    for field in comma_separated(text) if "=" in text else [f"name={text}"]:
        key, equals, value = (part.strip() for part in field.partition("="))
        if not equals:
            raise ValueError(f"invalid field {field}")
        if key.lower() == "name":
            reference.network_id = value
        elif key.lower() == "alias":
            reference.aliases.append(value)
        elif key.lower() == "driver-opt":
            name, _, setting = value.partition("=")
            reference.driver_options[name] = setting
        else:
            raise ValueError(f"invalid field key {key}: use name, alias or driver-opt")
    if not reference.network_id:
        raise ValueError("network name/id is not specified")
    return reference


def parse_address(text: str) -> str:
    if not is_ip_address(text.strip()):
        raise ValueError(f"IP address is not correctly formatted: {text}")
    return text.strip()


def parse_domain_entry(text: str) -> api.Domain:
    """Parse a value such as "shop.example.com/api:3000,strip_path=true,open=true"."""
    entry, *options = text.split(",")
    domain = domains.parse_domain(entry)
    for option in options:
        if (key := option.removesuffix("=true")) not in ("strip_path", "open"):
            raise ValueError(f"'{option}' is unknown. Add ,strip_path=true or ,open=true.")
        setattr(domain, key, True)
    return domain


def parse_domain(text: str) -> str:
    stripped = text.strip()
    if stripped != "." and not re.fullmatch(_DOMAIN, stripped):
        raise ValueError(f"{text} is not a valid domain")
    return stripped


def parse_capability(text: str) -> str:
    """Normalize a name such as "net_admin" to CAP_NET_ADMIN. ALL and RESET get no prefix."""
    name = text.strip().upper()
    if name in (ALL_CAPABILITIES, RESET_CAPABILITIES) or name.startswith("CAP_"):
        return name
    return f"CAP_{name}"


def to_map(pairs: Iterable[str]) -> dict[str, str]:
    """Convert KEY=VALUE strings to a dict. A bare KEY gets an empty value."""
    return {pair.partition("=")[0]: pair.partition("=")[2] for pair in pairs}


def merge_env(variables: Iterable[str]) -> list[str]:
    """Remove duplicate environment variables, keeping the last value of each."""
    merged: dict[str, str] = {}
    for variable in variables:
        name = variable.partition("=")[0]
        if merged.get(name) != variable:
            merged.pop(name, None)
        merged[name] = variable
    return list(merged.values())


def resolve_env(variables: Iterable[str], environment: Mapping[str, str]) -> list[str]:
    """Look up the value of each bare variable name in the client's environment."""
    return [
        f"{variable}={environment[variable]}"
        if "=" not in variable and variable in environment
        else variable
        for variable in variables
    ]


def effective_capabilities(add: Iterable[str], drop: Iterable[str]) -> tuple[list[str], list[str]]:
    """Return sorted lists of the capabilities to add and to drop.

    If a capability is in both lists, adding wins. A list that contains ALL is reduced to just ALL.
    """
    added, dropped = _normalize_caps(add), _normalize_caps(drop)
    return sorted(added), sorted(dropped - added)


def updated_capabilities(
    old_add: Iterable[str], old_drop: Iterable[str], add: Iterable[str], drop: Iterable[str]
) -> tuple[list[str], list[str]]:
    """Return the capabilities to add and to drop after a `service update`.

    Adding a dropped capability only removes it from the drop list, and vice versa. RESET empties a
    list. See updateCapabilities in docker/cli.
    """
    adding, dropping = set(add), set(drop)
    added = set[str]() if RESET_CAPABILITIES in adding else set(old_add)
    dropped = set[str]() if RESET_CAPABILITIES in dropping else set(old_drop)
    adding.discard(RESET_CAPABILITIES)
    dropping.discard(RESET_CAPABILITIES)
    dropping -= adding
    new_add = (added - dropping) | (adding - dropped)
    new_drop = (dropped - adding) | (dropping - added)
    return effective_capabilities(new_add, new_drop)


def _normalize_caps(capabilities: Iterable[str]) -> set[str]:
    found = set(capabilities)
    return {ALL_CAPABILITIES} if ALL_CAPABILITIES in found else found - {RESET_CAPABILITIES}


def parse_positive_duration(text: str) -> int:
    duration_ns = parse_duration(text)
    if duration_ns < 0:
        raise ValueError("duration cannot be negative")
    return duration_ns


def parse_swap(text: str) -> int:
    """Parse a size in bytes, or -1 for unlimited swap."""
    return -1 if text == "-1" else parse_bytes(text)


def int_between(low: int, high: int) -> Value:
    """Return a flag type that accepts integers from `low` to `high`, inclusive."""

    def parse(text: str) -> int:
        number = INT.convert(text, None, None)
        if not low <= number <= high:
            raise ValueError(f"must be between {low} and {high}")
        return number

    return Value("int", parse)


def counted_from_one(noun: str) -> Value:
    """Return a flag type for the number of a revision or a release."""

    def parse(text: str) -> int:
        if not (number := UINT.convert(text, None, None)):
            raise ValueError(f"{noun}s are counted from 1")
        return number

    return Value("uint", parse)
