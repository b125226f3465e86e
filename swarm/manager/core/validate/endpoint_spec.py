"""Validation of a service's published ports."""

from swarm import api
from swarm.manager.core.validate.errors import InvalidRequest

_PORT_MAX = 65_535


def check(endpoint: api.EndpointSpec) -> None:
    """Raise InvalidRequest if a port is invalid or published twice.

    Conflicts with other services are checked in `allocator.ports`.
    """
    published: dict[tuple[int, int], None] = {}
    for port in endpoint.ports:
        _check_numbers(port)
        _check_protocol(port)
        ingress = port.publish_mode == api.PUBLISH_MODE_INGRESS
        if ingress and endpoint.mode == api.ENDPOINT_MODE_DNSRR:
            raise InvalidRequest(
                "port published with ingress mode can't be used with dnsrr mode. Use "
                "mode=host for the port, or --endpoint-mode vip."
            )
        if not port.published_port:
            continue
        key = (port.protocol, port.published_port)
        if key in published:
            raise InvalidRequest(
                f"duplicate published ports provided: {port.published_port}/{_protocol_name(port)}"
            )
        published[key] = None


def _check_numbers(port: api.PortConfig) -> None:
    if not 1 <= port.target_port <= _PORT_MAX:
        raise InvalidRequest(
            f"invalid target port {port.target_port}: it must be between 1 and {_PORT_MAX}"
        )
    if port.published_port > _PORT_MAX:
        raise InvalidRequest(
            f"invalid published port {port.published_port}: it must be between 1 and {_PORT_MAX}, "
            "or left out"
        )


def _check_protocol(port: api.PortConfig) -> None:
    if port.protocol not in (api.PROTOCOL_TCP, api.PROTOCOL_UDP):
        raise InvalidRequest(
            f"publishing a {_protocol_name(port)} port ({port.target_port}) is not supported yet. Use "
            "tcp or udp."
        )


def _protocol_name(port: api.PortConfig) -> str:
    return api.Protocol.Name(port.protocol).removeprefix("PROTOCOL_").lower()
