"""`swarmctl system df`: shows what uses the disk of each node."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, key_column, print_list
from swarm.client.operations.system import reclaimable_bytes
from swarm.model.images.reference import display_image
from swarm.model.quantities import human_size
from swarm.model.text import truncate_id

Row = Mapping[str, object]

_NONE = "<none>"
# Maps each kind of item to its word in a row, and to its field in the tables of sums.
_NAMES_BY_KIND = {
    api.DISK_ITEM_KIND_IMAGE: ("image", "Images"),
    api.DISK_ITEM_KIND_CONTAINER: ("container", "Containers"),
    api.DISK_ITEM_KIND_VOLUME: ("volume", "Volumes"),
    api.DISK_ITEM_KIND_SNAPSHOTS: ("snapshots", "Snapshots"),
    api.DISK_ITEM_KIND_BUILD_CACHE: ("build cache", "BuildCache"),
    api.DISK_ITEM_KIND_LOGS: ("logs", "Logs"),
}
_NODE = key_column("Node", "NODE")
_SUMS = (
    key_column("Images", "IMAGES"),
    key_column("Containers", "CONTAINERS"),
    key_column("Volumes", "VOLUMES"),
    key_column("Snapshots", "SNAPSHOTS"),
)
_NODE_COLUMNS = (
    _NODE,
    key_column("Used", "USED"),
    key_column("Free", "FREE"),
    *_SUMS,
    key_column("BuildCache", "BUILD CACHE"),
    key_column("Logs", "LOGS"),
    key_column("Other", "OTHER"),
    key_column("Reclaimable", "RECLAIMABLE"),
)
_STACK_COLUMNS = (_NODE, key_column("Stack", "STACK"), *_SUMS, key_column("Size", "TOTAL"))
_ITEM_COLUMNS = (
    _NODE,
    key_column("Type", "TYPE"),
    key_column("Name", "NAME"),
    Column[Row]("ID", "ID", lambda row: row["ID"], truncate_id),
    key_column("Stack", "STACK"),
    key_column("Size", "SIZE"),
    key_column("InUse", "IN USE"),
)


@docker_command(
    "df",
    help="Show what uses the disk of each node",
    epilog="--format prints only the table of nodes, or with --verbose only the list of items.",
)
@flags.format_option()
@flags.docker_bool_option("--verbose", "-v", help="Show detailed information on space usage")
@click.pass_obj
def df(session: Session, format: str | None, verbose: bool) -> None:
    usages = list(session.client.nodes.measure_disks())
    measured = [usage for usage in usages if not usage.error]
    nodes = [_node_row(usage) for usage in measured], _NODE_COLUMNS
    stacks = [row for usage in measured for row in _stack_rows(usage)], _STACK_COLUMNS
    items = [_item_row(usage, item) for usage in measured for item in usage.items], _ITEM_COLUMNS
    if format:
        print_list(*(items if verbose else nodes), format=format)
    else:
        print_list(*nodes)
        for rows, columns in (stacks, items) if verbose else (stacks,):
            if rows:
                click.echo()
                print_list(rows, columns)
    if failed := [f"{usage.hostname} ({usage.error})" for usage in usages if usage.error]:
        raise CliError(
            f"These nodes couldn't be measured: {', '.join(failed)}. "
            "Check them with `swarmctl node ls`, and try again."
        )


def _node_row(usage: api.NodeDiskUsage) -> Row:
    """Describe a node. If it has several disks, USED and FREE list each of them."""
    used_bytes = sum(disk.used_bytes for disk in usage.disks)
    return {
        "Node": usage.hostname,
        "Used": ", ".join(
            f"{_size(disk.used_bytes)} ({disk.used_percent}%)" for disk in usage.disks
        ),
        "Free": ", ".join(_size(disk.free_bytes) for disk in usage.disks),
        **_sum_by_kind(usage.items),
        "Other": _size(max(0, used_bytes - _total_bytes(usage.items))),
        "Reclaimable": _size(reclaimable_bytes(usage.items)),
    }


def _stack_rows(usage: api.NodeDiskUsage) -> Iterator[Row]:
    """Describe the stacks on a node, largest first. An item of several stacks is divided."""
    shares: defaultdict[str, list[api.DiskItem]] = defaultdict(list)
    for item in usage.items:
        for stack in item.stacks:
            size_bytes = item.size_bytes // len(item.stacks)
            shares[stack].append(api.DiskItem(kind=item.kind, size_bytes=size_bytes))
    for stack, items in sorted(shares.items(), key=lambda pair: -_total_bytes(pair[1])):
        total = _size(_total_bytes(items))
        yield {"Node": usage.hostname, "Stack": stack, "Size": total, **_sum_by_kind(items)}


def _item_row(usage: api.NodeDiskUsage, item: api.DiskItem) -> Row:
    is_image = item.kind == api.DISK_ITEM_KIND_IMAGE
    name = item.name
    return {
        "Node": usage.hostname,
        "Type": _NAMES_BY_KIND[item.kind][0],
        "Name": (display_image(name) if name else _NONE) if is_image else name,
        "ID": item.config_digest or item.id,
        "Stack": ",".join(item.stacks),
        "Size": _size(item.size_bytes),
        "InUse": item.in_use,
    }


def _sum_by_kind(items: Sequence[api.DiskItem]) -> Row:
    return {
        field: _size(_total_bytes([item for item in items if item.kind == kind]))
        for kind, (_, field) in _NAMES_BY_KIND.items()
    }


def _total_bytes(items: Sequence[api.DiskItem]) -> int:
    return sum(item.size_bytes for item in items)


def _size(size_bytes: int) -> str:
    return human_size(size_bytes, 3)
