"""Tests for the validation of users and tokens."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.cluster import users
from swarm.manager.core.errors import InvalidRequest
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.time.durations import NS_PER_HOUR
from tests.support.cores.small_cluster import SmallCluster

ADMIN, DEPLOYER, VIEWER = api.USER_ROLE_ADMIN, api.USER_ROLE_DEPLOYER, api.USER_ROLE_VIEWER
EXTRAS = (
    {"host_access": True},
    {"networks": ["proxy"]},
    {"domains": ["*"]},
    {"ports": [{"first": 1, "last": 1}, {"first": 2, "last": 65535}]},
)


def token(key: str, now_ns: int = 0, lifetime_ns: int = NS_PER_HOUR) -> api.Token:
    return users.new_token(key, api.TokenRequest(lifetime_ns=lifetime_ns), now_ns, "root")


def create(cluster: SmallCluster, name: str, key: str = "key", **fields) -> None:
    spec = api.UserSpec(annotations=api.Annotations(name=name), **fields)
    cluster.apply([users.create(cluster.store, spec, token(key), cluster.ids)])


@pytest.mark.parametrize(
    ("name", "fields", "reason"),
    [
        ("an\nn", {"role": ADMIN}, "name is invalid"),
        ("reconciler", {"role": ADMIN}, "is reserved"),
        ("ann", {}, "needs a role"),
        ("ann", {"role": DEPLOYER}, "needs a stack"),
        ("ann", {"role": ADMIN, "stacks": ["shop"]}, "can't be limited"),
        *(("ann", {"role": ADMIN, **extra}, "can't be limited") for extra in EXTRAS),
        *(("ann", {"role": VIEWER, **extra}, "deploys nothing") for extra in EXTRAS),
        ("ann", {"networks": ["a b"]}, "network"),
        ("ann", {"ports": [{"first": 0, "last": 1}]}, "between 1 and"),
        ("ann", {"ports": [{"first": 1, "last": 65536}]}, "between 1 and"),
        *(("ann", {"role": VIEWER, "stacks": [s]}, "can't have") for s in ("a_b", "*", "a*b", "")),
        ("ann", {"role": DEPLOYER, "ports": [api.PortRange(first=9, last=8)]}, "lower one first"),
    ],
)
def test_invalid_user_is_rejected(name: str, fields: dict, reason: str) -> None:
    with pytest.raises(InvalidRequest, match=reason):
        create(SmallCluster(), name, **fields)


def test_key_belongs_to_one_token() -> None:
    cluster = SmallCluster()
    create(cluster, "ann", role=VIEWER)
    with pytest.raises(InvalidRequest, match="Another token has this key"):
        create(cluster, "bob", role=ADMIN)
    [user] = cluster.store.rows(api.User)
    with pytest.raises(InvalidRequest, match="Another token has this key"):
        users.add_token(cluster.store, user.id, token("key"))
    with pytest.raises(InvalidRequest, match="ann already exists"):
        create(cluster, "ann", "other", role=ADMIN)


@pytest.mark.parametrize("lifetime_ns", [-5, 1])
def test_token_lasts_at_least_an_hour(lifetime_ns: int) -> None:
    with pytest.raises(InvalidRequest, match="at least 1h"):
        token("key", 0, lifetime_ns)


def test_new_token_drops_the_expired_ones() -> None:
    cluster = SmallCluster()
    create(cluster, "ann", role=ADMIN)
    [user] = cluster.store.rows(api.User)
    for key, now_ns in (("second", NS_PER_HOUR - 1), ("third", NS_PER_HOUR)):
        cluster.apply([users.add_token(cluster.store, user.id, token(key, now_ns))])
    [user] = cluster.store.rows(api.User)
    assert [one.id for one in user.tokens] == ["second", "third"]


def test_description_of_a_token_is_one_line() -> None:
    with pytest.raises(InvalidRequest, match="one line"):
        users.new_token("key", api.TokenRequest(description="a\nb"), 0, "root")


def test_users_and_their_tokens_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(users, "USERS_MAX", 1)
    monkeypatch.setattr(users, "TOKENS_PER_USER_MAX", 1)
    cluster = SmallCluster()
    create(cluster, "ann", role=ADMIN)
    [user] = cluster.store.rows(api.User)
    with pytest.raises(InvalidRequest, match="at most 1 users"):
        create(cluster, "bob", "other", role=ADMIN)
    with pytest.raises(InvalidRequest, match="at most 1 tokens"):
        users.add_token(cluster.store, user.id, token("other"))


def test_update_is_checked_like_a_new_user() -> None:
    def update(**fields) -> None:
        spec = {"annotations": {"name": "ann"}, "role": VIEWER} | fields
        request = api.UpdateUserRequest(user_id=user.id, version=user.meta.version, spec=spec)
        cluster.request(users.update(cluster.store, request, "root"))

    cluster = SmallCluster()
    create(cluster, "ann", role=ADMIN)
    [user] = cluster.store.rows(api.User)
    nested = api.Config(id="c", spec={"annotations": {"labels": {STACK_LABEL: "shop_old"}}})
    cluster.request(objects.create(nested, ""))
    for fields, reason in (
        ({"annotations": {"name": "bob"}}, "can't be renamed"),
        ({"annotations": {"name": "ann", "labels": {"": "a"}}}, "label"),
        ({"stacks": ["shop"]}, "the stack shop_old"),
    ):
        with pytest.raises(InvalidRequest, match=reason):
            update(**fields)
    update()
    assert cluster.store.get(api.User, user.id).spec.role == VIEWER
    with pytest.raises(InvalidRequest, match="out of sequence"):
        update(role=ADMIN)


def test_revocation_tells_a_user_nothing_about_other_tokens() -> None:
    cluster = SmallCluster()
    for name in ("ann", "bob"):
        create(cluster, name, f"key{name}", role=VIEWER)
    ann, bob = cluster.store.rows(api.User)
    for reference, owner, reason in (
        ("SWMUSR-secret", None, "^This is not a token's ID"),
        ("key", None, "ambiguous"),
        ("other", None, "not found"),
        ("keybob", ann, "You have no token"),
    ):
        with pytest.raises(InvalidRequest, match=reason):
            users.remove_token(cluster.store, reference, "", owner)
    cluster.request(users.remove_token(cluster.store, "key", "", ann))
    assert [one for user in cluster.store.rows(api.User) for one in user.tokens] == [*bob.tokens]
