"""Delete entries from the kernel's connection tracking (conntrack) table.

An entry pins a connection to one task. Once it is deleted, the next packet is load-balanced again.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Collection
from typing import Any, cast

from pyroute2.netlink.nfnetlink.nfctsocket import IPS_SEEN_REPLY, NFCTAttrTuple, NFCTSocket

from swarm.worker.network.kernel.namespace import Namespace
from swarm.worker.network.kernel.netlink import MISSING, netlink_errors

# These paths locate fields in a conntrack entry. A task's IP address appears as the source of the
# reply packets.
_TASK = ("CTA_TUPLE_REPLY", "CTA_TUPLE_IP", "CTA_IP_V4_SRC")
_PROTOCOL = ("CTA_TUPLE_ORIG", "CTA_TUPLE_PROTO", "CTA_PROTO_NUM")
_PORT = ("CTA_TUPLE_ORIG", "CTA_TUPLE_PROTO", "CTA_PROTO_DST_PORT")
_DESTINATION = ("CTA_TUPLE_ORIG", "CTA_TUPLE_IP", "CTA_IP_V4_DST")


def forget_unanswered(namespace: Namespace, addresses: Collection[str]) -> None:
    """Delete the conntrack entries of connections to `addresses` that never received a reply."""
    _delete_entries(
        namespace,
        lambda entry: (
            not entry.get("CTA_STATUS") & IPS_SEEN_REPLY and entry.get(_TASK) in addresses
        ),
        status=0,
        status_mask=IPS_SEEN_REPLY,
    )


def forget_udp(namespace: Namespace, addresses: Collection[str]) -> None:
    """Delete the conntrack entries of UDP flows to the given task addresses."""
    # The kernel can filter by only one address, so list all UDP flows if we have several.
    only = next(iter(addresses)) if len(addresses) == 1 else None
    _delete_entries(
        namespace,
        lambda entry: entry.get(_PROTOCOL) == socket.IPPROTO_UDP and entry.get(_TASK) in addresses,
        tuple_reply=NFCTAttrTuple(proto=socket.IPPROTO_UDP, saddr=only),
    )


def forget_udp_port(namespace: Namespace, destinations: Collection[str], port: int) -> None:
    """Delete the conntrack entries of UDP flows to `port` on any of the `destinations`."""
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
    """Delete the conntrack entries for which `matches` returns True.

    `kernel_filter` is only an optimization, because kernels before 5.15 ignore some filters.
    """
    with namespace.entered(), netlink_errors("conntrack"):
        conntrack = cast("Any", NFCTSocket())
        with conntrack:
            for entry in [each for each in conntrack.dump(**kernel_filter) if matches(each)]:
                # Delete by the reply tuple, which is always in the default conntrack zone.
                key = NFCTAttrTuple.from_netlink(socket.AF_INET, entry.get("CTA_TUPLE_REPLY"))
                with netlink_errors("conntrack del", ignore=MISSING):
                    conntrack.entry("del", tuple_reply=key)
