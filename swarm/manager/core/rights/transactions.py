"""Checks a finished transaction against the rights of the user who asked for it."""

from swarm import api
from swarm.manager.core.rights.callers import is_admin
from swarm.manager.core.store import View
from swarm.manager.core.validate.errors import Refused


def check_transaction(view: View, user: api.User, transaction: api.Transaction) -> None:  # noqa: ARG001
    """Raise Refused unless the user may make all of these changes."""
    if not is_admin(user) and transaction.changes:
        raise Refused(f"User {user.spec.annotations.name} may change nothing.")
