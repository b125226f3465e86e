"""Tests for issuing and verifying membership tickets."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from swarm.security.certificates import (
    KeyPair,
    Role,
    create_request,
)
from swarm.security.errors import AccessDenied
from swarm.security.node_keys import NodeBundle
from swarm.security.tickets import TICKET_LIFETIME, TicketCheck, issue_ticket
from tests.support.bundles import issue_bundle

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def a_node(root: KeyPair, role: Role, cluster: str = "c1") -> NodeBundle:
    return issue_bundle(root, role, cluster, now=NOW)


def test_member_ticket_is_valid_for_ten_minutes(root: KeyPair) -> None:
    check = TicketCheck("c1", lambda _: True)
    ticket = issue_ticket(a_node(root, Role.MANAGER), "n1", now=NOW)
    for _ in range(2):
        check.check(ticket, "n1", now=NOW)
        check.check(ticket, "n1", now=NOW + TICKET_LIFETIME - timedelta(seconds=1))
        with pytest.raises(AccessDenied, match="n1 has expired"):
            check.check(ticket, "n1", now=NOW + TICKET_LIFETIME + timedelta(seconds=1))
        with pytest.raises(AccessDenied, match="belongs to another node"):
            check.check(ticket, "n2", now=NOW)


def test_only_current_managers_issue_tickets(root: KeyPair) -> None:
    manager, foreign = a_node(root, Role.MANAGER), a_node(root, Role.MANAGER, "c2")
    manager_ids = {manager.identity.key_id, foreign.identity.key_id}
    check = TicketCheck("c1", manager_ids.__contains__)
    good = issue_ticket(manager, "n1", now=NOW)
    for signed in (
        issue_ticket(a_node(root, Role.MANAGER), "n1", now=NOW),
        issue_ticket(replace(manager, key_pem=create_request().key_pem), "n1", now=NOW),
        issue_ticket(foreign, "n1", now=NOW),
        good.replace(b"n1", b"n2"),
        good[:-5],
        b"",
        b"junk",
    ):
        for node_id in ("n1", "n2"):
            with pytest.raises(AccessDenied):
                check.check(signed, node_id, now=NOW)
    check.check(good, "n1", now=NOW)
    manager_ids.clear()
    with pytest.raises(AccessDenied, match="current manager"):
        check.check(good, "n1", now=NOW)
