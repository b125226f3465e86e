"""Tests for the validation of users and tokens."""

import pytest

from swarm import api
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.validate import users
from swarm.model.units import NS_PER_HOUR
from tests.support.small_cluster import SmallCluster

ADMIN, DEPLOYER, VIEWER = api.USER_ROLE_ADMIN, api.USER_ROLE_DEPLOYER, api.USER_ROLE_VIEWER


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
        ("ann", {"role": VIEWER, "host_access": True}, "deploys nothing"),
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
