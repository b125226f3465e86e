"""Finds the user behind a key or a name. Only the store says which rights a caller has."""

from datetime import UTC, datetime

from swarm import api
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_token
from swarm.model.time.durations import NS_PER_SECOND

_ROLE_BY_KIND = {
    api.CALLER_KIND_SOCKET: api.USER_ROLE_ADMIN,
    api.CALLER_KIND_JOINING_NODE: api.USER_ROLE_ADMIN,
    api.CALLER_KIND_GUEST: api.USER_ROLE_VIEWER,
}


def identify_token(view: View, token_id: str) -> api.Caller:
    """Return the caller who holds this token. Its kind is UNKNOWN if no user has the token."""
    for user in view.find(api.User, by_token, token_id):
        return _caller_of(user, token_id)
    return api.Caller(who="unknown", token_id=token_id)


def identify_name(view: View, name: str) -> api.Caller:
    """Return the caller whom a dashboard has named. A name that no user has is a guest."""
    user = view.get_by_name(api.User, name)
    return _caller_of(user, "") if user else api.Caller(kind=api.CALLER_KIND_GUEST, who=name)


def _caller_of(user: api.User, token_id: str) -> api.Caller:
    name = user.spec.annotations.name
    return api.Caller(kind=api.CALLER_KIND_USER, who=name, user_id=user.id, token_id=token_id)


def user_of(view: View, caller: api.Caller, now_ns: int = 0) -> api.User:
    """Return the row with the caller's rights. It has no id if the caller isn't a user.

    Raise InvalidRequest if the user or the token was removed, or if the token has expired by
    `now_ns`.
    """
    if role := _ROLE_BY_KIND.get(caller.kind):
        return api.User(spec=api.UserSpec(annotations=api.Annotations(name=caller.who), role=role))
    user = view.get(api.User, caller.user_id)
    if user is None:
        raise _revoked_token()
    if caller.token_id:
        token = next((token for token in user.tokens if token.id == caller.token_id), None)
        if token is None:
            raise _revoked_token()
        if token.expires_at_ns <= now_ns:
            end = datetime.fromtimestamp(token.expires_at_ns // NS_PER_SECOND, UTC)
            raise _invalid_token(
                f"Your token expired at {end:%Y-%m-%d %H:%M} UTC",
                "An admin, or root on a manager, gets a new one with "
                f"`swarmctl user token create {user.spec.annotations.name}`.",
            )
    return user


def _revoked_token() -> InvalidRequest:
    return _invalid_token("Your token has been revoked", "Ask an admin for a new one.")


def _invalid_token(summary: str, remedy: str) -> InvalidRequest:
    return InvalidRequest(f"{summary}. {remedy}", ErrorCode.UNAUTHENTICATED, summary=summary)


def is_admin(user: api.User) -> bool:
    return user.spec.role == api.USER_ROLE_ADMIN
