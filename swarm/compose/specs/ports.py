"""Converts a Compose service's `ports` to published ports in the service spec."""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.compose.project import Note
from swarm.compose.specs.fields import Fields
from swarm.model.docker import enum_names
from swarm.model.limits import PORT_MAX
from swarm.model.messages import copy_with
from swarm.model.networks.ports import merge_duplicates, parse_port_range, set_address


def apply_ports(spec: api.ServiceSpec, fields: Fields, notes: list[Note]) -> None:
    """Add the service's published ports to the spec, or raise ComposeError."""
    # Ignore `expose`, because services on the same network can already reach every port.
    fields.pop_node("expose")
    spec.endpoint.ports.extend(merge_duplicates(_parse_ports(fields, notes)))


def _parse_ports(fields: Fields, notes: list[Note]) -> Iterator[api.PortConfig]:
    for port in fields.section_list("ports"):
        config = _parse_port(port)
        if config.protocol == api.PROTOCOL_SCTP:
            # Skip SCTP ports with a warning. Otherwise the manager would reject the whole stack.
            text = "Only TCP and UDP work, so these ports aren't published"
            notes.append(Note(port.node.place, text, f"{config.target_port}/sctp"))
            port.ignore_rest()
            continue
        for published in _published_ports(port):
            yield copy_with(config, published_port=published)


def _parse_port(port: Fields) -> api.PortConfig:
    target = port.integer("target")
    if target is None or not 0 < target <= PORT_MAX:
        raise port.error("target" if target is not None else "published", "needs a target port")
    config = api.PortConfig(name=port.text("name"), target_port=target)
    config.protocol = port.enum_value("protocol", enum_names.PROTOCOL)
    config.publish_mode = port.enum_value("mode", enum_names.PUBLISH_MODE)
    port.use_extension("x-open")
    config.open = bool(port.boolean("x-open"))
    try:
        set_address(config, port.text("host_ip"))
    except ValueError:
        raise port.error("host_ip", "must be an IP address of a node") from None
    return config


def _published_ports(port: Fields) -> list[int]:
    """Return the published port numbers, or [0] to let the cluster choose one."""
    written = port.text("published")
    if not written:
        return [0]
    if not (numbers := parse_port_range(written)):
        raise port.error(
            "published", f"is {written}. Write a port number, or a range such as 8000-8010."
        )
    return list(numbers)
