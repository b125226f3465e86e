"""Planted bugs in users' rights, their revocation and the audit log."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

import dataclasses
from typing import Any

from swarm import api
from swarm.manager.core import ownership, requests
from swarm.manager.core.proxy_routes import ProxyRoutes
from swarm.manager.core.rights import transactions
from swarm.manager.core.scheduler.demand import Demand, demand_of
from swarm.manager.core.store import Store, View
from swarm.manager.core.store.claims import Claims
from swarm.simulation.patching import Real, mutant


@mutant(ownership.row_changes, only_in=transactions)
def only_new_row_checked(real: Real, *args: Any) -> list[ownership.RowChange]:
    """Plant a bug that doesn't ask whose row a transaction replaces or deletes."""
    changes = (change for change in real(*args) if change.new is not None)
    return [ownership.RowChange(old and new, new) for old, new in changes]


@mutant(transactions.check_transaction)
def rollback_unchecked(real: Real, view: View, user: api.User, made: api.Transaction) -> None:
    """Plant a bug that takes an earlier spec for one that the user may write."""
    states = (change.replace.service.update.state for change in made.changes)
    if api.UPDATE_STATE_ROLLBACK_STARTED not in states:
        real(view, user, made)


@mutant(requests._build_attempt)
def user_without_precondition(real: Real, *args: Any) -> api.Transaction:
    """Plant a bug that applies a change whose author was revoked after it was built."""
    transaction: api.Transaction = real(*args)
    kept = [one for one in transaction.preconditions if one.table != api.TABLE_USER]
    del transaction.preconditions[:]
    transaction.preconditions.extend(kept)
    return transaction


@mutant(Store._apply_transaction)
def retry_recorded_again(
    real: Real, self: Store, transaction: api.Transaction, at_ns: int, *args: Any
) -> api.Result:
    """Plant a bug that adds an audit record for a request that has been applied before."""
    first = self.request_result(transaction.request_id)
    if first is not None and first.code == api.RESULT_OK and transaction.HasField("audit"):
        self.audit.append_record(transaction.audit, at_ns)
    return real(self, transaction, at_ns, *args)


@mutant(demand_of)
def confinement_ignored(real: Real, spec: api.ServiceSpec | None) -> Demand:
    """Plant a bug that places a deployer's tasks on a node with the runtime `process`."""
    return dataclasses.replace(real(spec), is_confined=False)


@mutant(Claims.find_holders)
def pattern_without_share(real: Real, self: Claims, user: api.User) -> set[str]:
    """Plant a bug that doesn't count the stacks which a user has through a pattern."""
    return real(self, user) & set(user.spec.stacks)


@mutant(ProxyRoutes.admit_revision)
def domain_race_ignored(real: Real, self: ProxyRoutes, row: api.ServiceRevision) -> None:
    """Plant a bug that checks a domain only against the changes that are committed."""
    real(self, row)
    del row.added_proxy_names[:]
