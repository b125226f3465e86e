"""The wording of refusals. Each names the user, the object, the setting and what to do next."""

from collections.abc import Iterator
from typing import NamedTuple

from swarm import api
from swarm.manager.core.errors import Refused
from swarm.model.stacks.stacks import owns_stack

ASK_ADMIN = "Ask an admin to do it."
REMOVE_IT = "Remove it, or ask an admin to deploy this."
NAME_OUTSIDE_STACK = "Remove the key `name`, or let an admin deploy the file once."


class Violation(NamedTuple):
    """Something that a user may not do. `action` continues the words "User anna may not"."""

    action: str
    remedy: str
    subject: str = ""


def refuse(user: api.User, action: str, remedy: str = ASK_ADMIN, subject: str = "") -> Refused:
    return Refused(f"User {user.spec.annotations.name} may not {action}", remedy, subject=subject)


def ask_for(user: api.User, flag: str) -> str:
    """Return the end of a sentence that names the command which would grant a right."""
    return f"ask an admin for `swarmctl user update {flag} {user.spec.annotations.name}`."


def require_stack(user: api.User, stack: str, action: str) -> None:
    """Raise Refused unless the stack is the user's. `action` is a text like "read service web"."""
    if not owns_stack(user, stack):
        raise refuse(user, *describe_foreign(user, stack, action))


def describe_foreign(user: api.User, stack: str, action: str) -> Violation:
    holder = f"stack {stack}" if stack else "no stack"
    return describe_foreign_stack(user, f"{action}, which belongs to {holder}")


def check_source(user: api.User, preview: str, source: str, action: str) -> Iterator[Violation]:
    """Yield a violation if `preview` has the data of a source that isn't the user's."""
    if source and not owns_stack(user, source):
        yield Violation(
            f"{action}, because the preview {preview} has the data of stack {source}",
            f"To use it, {ask_for(user, f'--stack-add {source}')}",
        )


def describe_foreign_stack(user: api.User, action: str) -> Violation:
    if not user.spec.stacks:
        return Violation(action, "Ask an admin for the stack.")
    own = ", ".join(user.spec.stacks)
    return Violation(action, f"Use one of your stacks ({own}), or ask an admin.")


def refuse_name(user: api.User, subject: str, *, is_service: bool) -> Refused:
    """Return the refusal of a new object whose name is in none of the user's stacks."""
    stack = example_stack(user)
    remedy = f"Give it a name that begins with {stack}_."
    if is_service:
        remedy = f"Add `--name {stack}_NAME`, and `--network` with a network of {stack} or `none`."
    return refuse(user, f"create {subject}, because that name is outside the user's stacks", remedy)


def example_stack(user: api.User) -> str:
    """Return a stack of the user. A whole name is a better example than a prefix such as pr-*."""
    return min(user.spec.stacks, key=lambda own: "*" in own, default="STACK").replace("*", "1")
