"""Decides what a user may do and see (docs/design/security.md).

`check_call` runs before each call, `check_transaction` on each finished transaction, and
`hide_fields` on each answer. An admin may do and see everything.
"""

from swarm.manager.core.requests.rights.callers import (
    identify_name,
    identify_token,
    is_admin,
    user_of,
)
from swarm.manager.core.requests.rights.calls import check_call, stacks_named_by
from swarm.manager.core.requests.rights.transactions import check_transaction
from swarm.manager.core.requests.rights.visible_fields import hide_fields, select_visible

__all__ = [
    "check_call",
    "check_transaction",
    "hide_fields",
    "identify_name",
    "identify_token",
    "is_admin",
    "select_visible",
    "stacks_named_by",
    "user_of",
]
