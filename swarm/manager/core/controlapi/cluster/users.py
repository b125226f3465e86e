"""Validate requests for users and their tokens."""

import re

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.annotations import check_labels, check_name
from swarm.manager.core.controlapi.ownership import check_no_nested_stack
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest, not_found, out_of_sequence
from swarm.manager.core.store import Ids, View
from swarm.manager.core.store.kinds import by_token
from swarm.model.calls.rejections import ErrorKind
from swarm.model.limits import PORT_MAX, TOKENS_PER_USER_MAX, USERS_MAX, time_after
from swarm.model.messages import copy_with
from swarm.model.networks.domains import ANY_DOMAIN, is_domain
from swarm.model.time.durations import NS_PER_HOUR

TOKEN_LIFETIME_NS = 365 * 24 * NS_PER_HOUR

# A name may be a mail address, because that is what a proxy in front of the dashboard often sends.
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.@+-]{0,63}")
# The names of a stack's objects begin with "STACK_", so an underscore would make them ambiguous.
_STACK = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9.-]{0,62}\*?")
# Records use these names for callers who aren't users.
_RESERVED_NAMES = ("root", "reconciler", "notifier", "unknown")
_ROLES = (api.USER_ROLE_VIEWER, api.USER_ROLE_DEPLOYER, api.USER_ROLE_ADMIN)


def new_token(key_id: str, request: api.TokenRequest, now_ns: int, who: str) -> api.Token:
    """Return the record of a token whose public key has the digest `key_id`."""
    lifetime_ns = request.lifetime_ns or TOKEN_LIFETIME_NS
    if lifetime_ns < NS_PER_HOUR:
        raise InvalidRequest("A token's expiry must be at least 1h.")
    if not request.description.isprintable():
        raise InvalidRequest("A token's description must be one line of text.")
    return api.Token(
        id=key_id,
        who=who,
        issued_at_ns=now_ns,
        expires_at_ns=time_after(now_ns, lifetime_ns),
        description=request.description,
    )


def create(view: View, spec: api.UserSpec, token: api.Token, ids: Ids) -> api.Transaction:
    """Build the transaction that creates a user with a first token."""
    _check_spec(spec)
    check_no_nested_stack(view, api.User(spec=spec))
    objects.check_name_free(view, api.User, spec.annotations.name)
    _check_key_unused(view, token)
    if len(view.rows(api.User)) >= USERS_MAX:
        raise FailedPrecondition(f"A cluster has at most {USERS_MAX} users. Remove one first.")
    return objects.create(api.User(id=ids.new(), spec=spec, tokens=[token]), token.who)


def update(view: View, request: api.UpdateUserRequest, who: str) -> api.Transaction:
    user = objects.require(view, api.User, request.user_id)
    name = user.spec.annotations.name
    if request.version != user.meta.version:
        raise out_of_sequence(f"user {name}")
    if request.spec.annotations.name != name:
        raise InvalidRequest(f"User {name} can't be renamed. Create a new user.")
    _check_spec(request.spec)
    changed = copy_with(user)
    changed.spec.CopyFrom(request.spec)
    check_no_nested_stack(view, changed)
    return objects.replace(changed, who)


def add_token(view: View, user_id: str, token: api.Token) -> api.Transaction:
    """Build the transaction that gives a user another token, and drops the expired ones."""
    user = objects.require(view, api.User, user_id)
    _check_key_unused(view, token)
    valid = [other for other in user.tokens if other.expires_at_ns > token.issued_at_ns]
    if len(valid) >= TOKENS_PER_USER_MAX:
        raise FailedPrecondition(
            f"A user has at most {TOKENS_PER_USER_MAX} tokens. Remove one with "
            "`swarmctl user token rm`."
        )
    return _replace_tokens(user, [*valid, token], token.who)


def remove_token(
    view: View, reference: str, who: str, owner: api.User | None = None
) -> api.Transaction:
    """Build the transaction that revokes the token whose id begins with `reference`.

    With `owner`, only that user's tokens are searched, so that errors tell nothing about others.
    """
    if not re.fullmatch("[a-z0-9]{1,25}", reference):
        # The reference may be the token itself, which must not be quoted.
        raise InvalidRequest(
            "This is not a token's ID. List the IDs with `swarmctl user token ls`."
        )
    users = view.rows(api.User) if owner is None else [owner]
    found = [(user, one) for user in users for one in user.tokens if one.id.startswith(reference)]
    if not found and owner is not None:
        # NOT_FOUND would be committed, and a viewer must not be able to fill the log.
        raise InvalidRequest(
            f"You have no token {reference}. List yours with `swarmctl user token ls`."
        )
    if not found:
        raise not_found("token", reference)
    if len(found) > 1:
        raise InvalidRequest(
            f"token {reference} is ambiguous ({len(found)} matches). Use the id.",
            kind=ErrorKind.AMBIGUOUS,
        )
    [(user, token)] = found
    return _replace_tokens(user, [other for other in user.tokens if other.id != token.id], who)


def _replace_tokens(user: api.User, tokens: list[api.Token], who: str) -> api.Transaction:
    changed = copy_with(user)
    del changed.tokens[:]
    changed.tokens.extend(tokens)
    return objects.replace(changed, who)


def _check_key_unused(view: View, token: api.Token) -> None:
    if view.find(api.User, by_token, token.id):
        raise FailedPrecondition("Another token has this key. Create a new key for each token.")


def _check_spec(spec: api.UserSpec) -> None:
    name = spec.annotations.name
    if not _NAME.fullmatch(name):
        raise InvalidRequest(
            "The user's name is invalid. Use 1 to 64 letters, digits or any of _.@+- and start "
            "with a letter or digit."
        )
    if name in _RESERVED_NAMES:
        raise InvalidRequest(f"The name {name} is reserved. Choose another one.")
    check_labels(f"user {name}", spec.annotations.labels)
    for stack in spec.stacks:
        if not _STACK.fullmatch(stack):
            raise InvalidRequest(
                f"A user can't have the stack '{stack}'. Use letters, digits, '.' and '-', but no "
                "'_'. A '*' at the end stands for all stacks that begin like this."
            )
    for network in spec.networks:
        check_name("network", network)
    if not all(1 <= ports.first <= ports.last <= PORT_MAX for ports in spec.ports):
        raise InvalidRequest(f"Ports must be between 1 and {PORT_MAX}, with the lower one first.")
    for domain in spec.domains:
        if domain != ANY_DOMAIN and not is_domain(re.sub(r"^\*\.", "any.", domain)):
            raise InvalidRequest(
                f"A user can't have the domain '{domain}'. Write it like shop.example.com, or "
                "like *.example.com for all domains below that."
            )
    _check_role(spec)


def _check_role(spec: api.UserSpec) -> None:
    """Reject settings that the role would ignore, because their author expects something else."""
    has_extras = spec.networks or spec.ports or spec.domains or spec.host_access
    if spec.role not in _ROLES:
        raise InvalidRequest("The user needs a role. Choose viewer, deployer or admin.")
    if spec.role == api.USER_ROLE_ADMIN and (spec.stacks or has_extras):
        raise InvalidRequest(
            "An admin may do everything, and can't be limited to stacks, networks, ports or "
            "domains. Remove these settings, or choose the role deployer."
        )
    if spec.role == api.USER_ROLE_VIEWER and has_extras:
        raise InvalidRequest(
            "A viewer deploys nothing, and needs no networks, ports, domains or host access. "
            "Remove these settings, or choose the role deployer."
        )
    if spec.role == api.USER_ROLE_DEPLOYER and not spec.stacks:
        raise InvalidRequest("A deployer needs a stack. Give one with --stack.")
