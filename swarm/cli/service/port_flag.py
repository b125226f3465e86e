"""Parser for the short and long syntax of `--publish`.

Syntax and error messages follow opts/port.go in docker/cli and nat in docker/go-connections.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, cycle, islice

from swarm import api
from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.service.values import comma_separated
from swarm.model.docker.enum_names import PROTOCOL, PUBLISH_MODE
from swarm.model.docker.json_values import ApiError
from swarm.model.messages import copy_with
from swarm.model.networks.ports import (
    check_port_count,
    format_port_range,
    merge_duplicates,
    parse_port_range,
    set_address,
)

_LONG_SYNTAX = r"\w=\w"


@dataclass(frozen=True, slots=True)
class PortRange:
    """The ports of one --publish value. They take no memory until they are iterated."""

    settings: api.PortConfig
    targets: range
    # This is empty if the cluster chooses the numbers.
    published: range

    def __len__(self) -> int:
        return max(len(self.targets), len(self.published))

    def __iter__(self) -> Iterator[api.PortConfig]:
        pairs = zip(cycle(self.targets), cycle(self.published or [0]))
        for target, number in islice(pairs, len(self)):
            yield copy_with(self.settings, target_port=target, published_port=number)


def parse_publish(text: str) -> PortRange:
    """Parse one --publish value, or raise ValueError.

    Examples: "8080:80/tcp", "127.0.0.1:8000-8002:80-82", "target=80-82,mode=host".
    """
    return _parse_long(text) if re.search(_LONG_SYNTAX, text) else _parse_short(text)


def join_ports(values: Sequence[PortRange]) -> list[api.PortConfig]:
    """Return the ports of all --publish values, without duplicates, or raise CliError."""
    try:
        check_port_count((one.settings.host_ip, len(one)) for one in values)
    except ValueError as error:
        raise CliError(f"--publish has {error}", EXIT_USAGE) from None
    return merge_duplicates(chain.from_iterable(values))


def _parse_long(text: str) -> PortRange:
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
    return _pair_ranges(port, targets, published)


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


def _parse_short(text: str) -> PortRange:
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
    return _pair_ranges(port, targets, published)


def _pair_ranges(port: api.PortConfig, targets: range, published: range) -> PortRange:
    if published and len(targets) not in (1, len(published)):
        raise ValueError(
            "invalid ranges specified for container and host Ports: "
            f"{format_port_range(targets[0], targets[-1])} and "
            f"{format_port_range(published[0], published[-1])}"
        )
    return PortRange(port, targets, published)


def _parse_range(name: str, text: str) -> range:
    if numbers := parse_port_range(text):
        return numbers
    raise ValueError(f"invalid {name}: {text}")
