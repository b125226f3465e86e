"""Planted bugs in users' rights and the audit log."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from typing import Any

from simulator.patching import Real, mutant, stub
from swarm import api
from swarm.manager.core.requests.rights import labels, sent_files, transactions
from swarm.manager.core.store import Store, View

# With these planted bugs, a deployer reads another stack's labels or sent files.
stub("labels-shown", labels.hide_labels, returns=None)
stub("sent-files-shared", sent_files.check_request, returns=None)


@mutant(transactions.check_transaction)
def rollback_unchecked(real: Real, view: View, user: api.User, made: api.Transaction) -> None:
    """Plant a bug that takes an earlier spec for one that the user may write."""
    states = (change.replace.service.update.state for change in made.changes)
    if api.UPDATE_STATE_ROLLBACK_STARTED not in states:
        real(view, user, made)


@mutant(Store._apply_transaction)
def retry_recorded_again(
    real: Real, self: Store, transaction: api.Transaction, at_ns: int, *args: Any
) -> api.Result:
    """Plant a bug that adds an audit record for a request that has been applied before."""
    first = self.request_result(transaction.request_id)
    if first is not None and first.code == api.RESULT_OK and transaction.HasField("audit"):
        self.audit.append_record(transaction.audit, at_ns)
    return real(self, transaction, at_ns, *args)
