"""Parser for the short and long syntax of `--publish`.

Syntax and error messages follow opts/port.go in docker/cli and nat in docker/go-connections.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import chain

from swarm import api
from swarm.cli.service.values import comma_separated
from swarm.model.docker.enum_names import PROTOCOL, PUBLISH_MODE
from swarm.model.docker.json_values import ApiError
from swarm.model.messages import copy_with
from swarm.model.networks.ports import (
    format_port_range,
    merge_duplicates,
    parse_port_range,
    set_address,
)

_LONG_SYNTAX = r"\w+=\w+(,\w+=\w+)*"


def parse_publish(text: str) -> list[api.PortConfig]:
    """Parse one --publish value into a list of ports, or raise ValueError.

    Examples: "8080:80/tcp", "127.0.0.1:8000-8002:80-82", "target=80-82,mode=host".
    """
    return _parse_long(text) if re.search(_LONG_SYNTAX, text) else _parse_short(text)


def join_ports(values: Iterable[Iterable[api.PortConfig]]) -> list[api.PortConfig]:
    """Return the ports of all --publish values, without duplicates."""
    return merge_duplicates(chain.from_iterable(values))


def _parse_long(text: str) -> list[api.PortConfig]:
    port = api.PortConfig(protocol=api.PROTOCOL_TCP, publish_mode=api.PUBLISH_MODE_INGRESS)
    targets = published = range(0)
    for field in comma_separated(text):
        key, equals, value = field.lower().partition("=")
        if not equals or not key:
            raise ValueError(f"invalid field: {field}")
        match key:
            case "protocol":
                port.protocol = _parse_protocol(value, f"invalid protocol value '{value}'")
            case "mode":
                port.publish_mode = _parse_mode(value)
            case "target":
                targets = _parse_long_range("target", value)
            case "published":
                published = _parse_long_range("published", value)
            case "host_ip":
                set_address(port, value)
            case "open" if value in ("true", "false"):
                port.open = value == "true"
            case _:
                raise ValueError(f"invalid field key: {key}")
    if not any(targets):
        raise ValueError("missing mandatory field 'target'")
    return _expand_ranges(port, targets, published)


def _parse_protocol(word: str, complaint: str) -> api.Protocol.ValueType:
    try:
        return PROTOCOL.value_of(word)
    except ApiError:
        raise ValueError(complaint) from None


def _parse_mode(word: str) -> api.PublishMode.ValueType:
    try:
        return PUBLISH_MODE.value_of(word)
    except ApiError:
        raise ValueError(
            f"invalid publish mode value ({word}): must be either 'ingress' or 'host'"
        ) from None


def _parse_long_range(name: str, text: str) -> range:
    if numbers := parse_port_range(text):
        return numbers
    reason = "value out of range" if text.isascii() and text.isdigit() else "invalid syntax"
    raise ValueError(f"invalid {name} port ({text}): value must be an integer: {reason}")


def _parse_short(text: str) -> list[api.PortConfig]:
    ports, slash, protocol_word = text.partition("/")
    address, _, target_text = ports.rpartition(":")
    host_ip, _, published_text = address.rpartition(":")
    protocol = _parse_protocol(
        protocol_word.lower() if slash else "tcp", f"invalid proto: {protocol_word}"
    )
    port = api.PortConfig(protocol=protocol)
    set_address(port, host_ip)
    if not target_text:
        raise ValueError(f"no port specified: {text}<empty>")
    targets = _parse_range("containerPort", target_text)
    published = _parse_range("hostPort", published_text) if published_text else range(0)
    return _expand_ranges(port, targets, published)


def _expand_ranges(port: api.PortConfig, targets: range, published: range) -> list[api.PortConfig]:
    """Return a copy of `port` for each pair of a target port and a published port."""
    if not published:
        pairs = [(target, 0) for target in targets]
    elif len(targets) == len(published):
        pairs = zip(targets, published, strict=True)
    elif len(targets) == 1:
        pairs = [(targets[0], number) for number in published]
    else:
        raise ValueError(
            "invalid ranges specified for container and host Ports: "
            f"{format_port_range(targets[0], targets[-1])} and "
            f"{format_port_range(published[0], published[-1])}"
        )
    return [copy_with(port, target_port=target, published_port=number) for target, number in pairs]


def _parse_range(name: str, text: str) -> range:
    if numbers := parse_port_range(text):
        return numbers
    raise ValueError(f"invalid {name}: {text}")
