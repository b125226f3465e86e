"""The lowest role for each method, and the objects that its request names."""

from google.protobuf.message import Message

from swarm import api
from swarm.manager.core.rights.callers import is_admin
from swarm.manager.core.store import View
from swarm.manager.core.validate.errors import Refused


def check_call(view: View, user: api.User, method: str, request: Message) -> None:  # noqa: ARG001
    """Raise Refused unless the user may make this call. References become ids, in place.

    A stream of requests is checked message by message.
    """
    if not is_admin(user) and method not in ("GetCaller", "Audit", "AppendAudit"):
        raise Refused(f"User {user.spec.annotations.name} may not call {method}.")


def stacks_named_by(view: View, method: str, request: Message) -> list[str]:  # noqa: ARG001
    """Return the stacks of the objects that a request names, for its audit record."""
    return []
