"""The wording of refusals. Each names the user, the object, the setting and what to do next."""

from typing import NamedTuple

from swarm import api
from swarm.manager.core.rights.ownership import owns_stack
from swarm.manager.core.validate.errors import Refused

ASK_ADMIN = "Ask an admin to do it."


class Excess(NamedTuple):
    """Something that a user may not do. `action` continues the words "User anna may not"."""

    action: str
    remedy: str


def refuse(user: api.User, action: str, remedy: str = ASK_ADMIN) -> Refused:
    return Refused(f"User {user.spec.annotations.name} may not {action}. {remedy}")


def ask_for(user: api.User, flag: str) -> str:
    """Return the end of a sentence that names the command which would grant a right."""
    return f"ask an admin for `swarmctl user update {flag} {user.spec.annotations.name}`."


def require_stack(user: api.User, stack: str, action: str) -> None:
    """Raise Refused unless the stack is the user's. `action` is a text like "read service web"."""
    if not owns_stack(user, stack):
        raise refuse(user, *describe_foreign(user, stack, action))


def describe_foreign(user: api.User, stack: str, action: str) -> Excess:
    owner = f"stack {stack}" if stack else "no stack"
    own = ", ".join(user.spec.stacks)
    if not own:
        return Excess(f"{action}, which belongs to {owner}", "Ask an admin for the stack.")
    example = user.spec.stacks[0].replace("*", "1")
    return Excess(
        f"{action}, which belongs to {owner}",
        f"Use the objects of {own}, whose names begin like {example}_, or ask an admin.",
    )
