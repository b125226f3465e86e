"""Tests for issuing and verifying membership tickets."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from swarm.security.certificates import (
    KeyPair,
    Role,
    create_request,
    create_root,
    issue_node_certificate,
    key_id_of_request,
)
from swarm.security.errors import AccessDenied
from swarm.security.node_keys import NodeBundle
from swarm.security.tickets import TICKET_LIFETIME, TicketCheck, issue_ticket

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def a_node(root: KeyPair, role: Role, cluster: str = "c1") -> NodeBundle:
    request = create_request()
    certificate = issue_node_certificate(
        root, request.csr_pem, node_id=key_id_of_request(request.csr_pem), cluster_id=cluster,
        role=role, now=NOW,
    )  # fmt: skip
    return NodeBundle(request.key_pem, certificate, root.certificate_pem)


@pytest.fixture
def check(root: KeyPair) -> TicketCheck:
    return TicketCheck("c1", lambda: root.certificate_pem)


def test_member_ticket_is_valid_for_ten_minutes(root: KeyPair, check: TicketCheck) -> None:
    ticket = issue_ticket(a_node(root, Role.MANAGER), "n1", now=NOW)
    for _ in range(2):
        check.check(ticket, "n1", now=NOW)
        check.check(ticket, "n1", now=NOW + TICKET_LIFETIME - timedelta(seconds=1))
        with pytest.raises(AccessDenied, match="n1 has expired"):
            check.check(ticket, "n1", now=NOW + TICKET_LIFETIME + timedelta(seconds=1))
        with pytest.raises(AccessDenied, match="belongs to another node"):
            check.check(ticket, "n2", now=NOW)


def test_only_managers_of_this_cluster_issue_tickets(root: KeyPair, check: TicketCheck) -> None:
    stranger = create_root("c1", now=NOW)
    good = issue_ticket(a_node(root, Role.MANAGER), "n1", now=NOW)
    for signed in (
        issue_ticket(a_node(root, Role.WORKER), "n1", now=NOW),
        issue_ticket(a_node(stranger, Role.MANAGER), "n1", now=NOW),
        issue_ticket(a_node(root, Role.MANAGER, "c2"), "n1", now=NOW),
        good.replace(b"n1", b"n2"),
        good[:-5],
        b"",
        b"junk",
    ):
        for node_id in ("n1", "n2"):
            with pytest.raises(AccessDenied):
                check.check(signed, node_id, now=NOW)
