"""The flags that the commands for creating and joining a cluster share."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from swarm import api
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import (
    STRING,
    Value,
    list_option,
    option_group,
)
from swarm.cli.service.change_flags import plan_flag
from swarm.model.docker.enum_names import AVAILABILITY
from swarm.model.docker.json_values import ApiError
from swarm.model.nodes.host_access import ALLOW_HELP, parse_allowed

advertise_addr_option = click.option(
    "--advertise-addr", type=STRING, help='Advertised address (format: "<ip|interface>[:port]")'
)
listen_addr_option = click.option(
    "--listen-addr",
    type=Value("node-addr", str),
    help='Listen address (format: "<ip|interface>[:port]") (default 0.0.0.0:2377)',
)
allow_option = list_option(
    "--allow", type=Value("list", lambda text: ",".join(parse_allowed([text]))), help=ALLOW_HELP
)
machine_flags = option_group(allow_option, plan_flag)
# Maps each flag that changes a cluster setting to its field in ClusterSpec.
SETTINGS = {
    "autolock": "auto_lock",
    "cert_expiry": "certificate_expiry_ns",
    "dispatcher_heartbeat": "heartbeat_period_ns",
    "failover": "failover",
    "max_snapshots": "max_snapshots",
    "rebalance_after": "rebalance_after_ns",
    "snapshot_interval": "snapshot_interval",
    "task_history_limit": "task_history_limit",
}


address_flags = option_group(
    advertise_addr_option,
    click.option(
        "--availability",
        type=STRING,
        help='Availability of the node ("active", "pause", "drain") (default "active")',
    ),
    click.option(
        "--data-path-addr",
        type=STRING,
        help='Address or interface to use for data path traffic (format: "<ip|interface>")',
    ),
    listen_addr_option,
)


def read_address_flags(flags: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields that `address_flags` set in the requests of `init` and `join`."""
    return {
        "advertise_address": flags["advertise_addr"],
        "listen_address": flags["listen_addr"],
        "availability": parse_availability(flags["availability"]),
        "data_path_address": flags["data_path_addr"],
    }


def parse_availability(word: str | None) -> api.NodeAvailability.ValueType:
    try:
        return AVAILABILITY.value_of((word or "active").lower())
    except ApiError:
        raise CliError(
            f'invalid availability "{word}", only active, pause and drain are supported'
        ) from None
