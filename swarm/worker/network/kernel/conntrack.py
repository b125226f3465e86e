"""Delete entries from the kernel's connection tracking.

The kernel chooses a task for a connection's first packet, and remembers the choice in an entry.
If the entry is deleted, the next packet gets a new choice.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Collection
from typing import Any, cast

from pyroute2.netlink.nfnetlink.nfctsocket import IPS_SEEN_REPLY, NFCTAttrTuple, NFCTSocket

from swarm.worker.network.kernel.namespace import Namespace
from swarm.worker.network.kernel.netlink import MISSING, netlink_errors

# These are paths to attributes of an entry. Replies come from the task that was chosen.
_TASK = ("CTA_TUPLE_REPLY", "CTA_TUPLE_IP", "CTA_IP_V4_SRC")
_PROTOCOL = ("CTA_TUPLE_ORIG", "CTA_TUPLE_PROTO", "CTA_PROTO_NUM")
_PORT = ("CTA_TUPLE_ORIG", "CTA_TUPLE_PROTO", "CTA_PROTO_DST_PORT")
_DESTINATION = ("CTA_TUPLE_ORIG", "CTA_TUPLE_IP", "CTA_IP_V4_DST")


def forget_unanswered(namespace: Namespace, addresses: Collection[str]) -> None:
    """Delete the entries of connections to these task addresses that never got an answer."""
    _delete_entries(
        namespace,
        lambda entry: (
            not entry.get("CTA_STATUS") & IPS_SEEN_REPLY and entry.get(_TASK) in addresses
        ),
        status=0,
        status_mask=IPS_SEEN_REPLY,
    )


def forget_udp(namespace: Namespace, addresses: Collection[str]) -> None:
    """Delete the entries of UDP flows to these task addresses."""
    # The kernel can filter by one address only, and each request searches its whole table.
    only = next(iter(addresses)) if len(addresses) == 1 else None
    _delete_entries(
        namespace,
        lambda entry: entry.get(_PROTOCOL) == socket.IPPROTO_UDP and entry.get(_TASK) in addresses,
        tuple_reply=NFCTAttrTuple(proto=socket.IPPROTO_UDP, saddr=only),
    )


def forget_udp_port(namespace: Namespace, destinations: Collection[str], port: int) -> None:
    """Delete the entries of UDP flows that clients sent to this port of one of `destinations`."""
    _delete_entries(
        namespace,
        lambda entry: (
            (entry.get(_PROTOCOL), entry.get(_PORT)) == (socket.IPPROTO_UDP, port)
            and entry.get(_DESTINATION) in destinations
        ),
        tuple_orig=NFCTAttrTuple(proto=socket.IPPROTO_UDP, dport=port),
    )


def _delete_entries(
    namespace: Namespace, matches: Callable[[Any], bool], **kernel_filter: object
) -> None:
    """Delete the entries for which `matches` is true.

    `kernel_filter` only saves time. Kernels before 5.15 ignore some filters and return everything.
    """
    with namespace.entered(), netlink_errors("conntrack"):
        conntrack = cast("Any", NFCTSocket())
        with conntrack:
            for entry in [each for each in conntrack.dump(**kernel_filter) if matches(each)]:
                # Only the reply direction of an entry is always in the default conntrack zone.
                key = NFCTAttrTuple.from_netlink(socket.AF_INET, entry.get("CTA_TUPLE_REPLY"))
                with netlink_errors("conntrack del", ignore=MISSING):
                    conntrack.entry("del", tuple_reply=key)
