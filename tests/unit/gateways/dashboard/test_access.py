"""The dashboard's rules for host names, proxies and sessions."""

from contextlib import nullcontext
from ipaddress import ip_network

import pytest

from swarm.gateways.dashboard.access import (
    SESSION_S,
    SESSIONS_PER_TOKEN_MAX,
    ForbiddenError,
    Login,
    NamedByProxy,
    Sender,
    address_behind_proxy,
    check_encrypted,
    check_host,
)
from swarm.model.calls.acting import Visitor

PROXIES = [ip_network("10.0.0.0/24")]


@pytest.mark.parametrize(
    ("host", "listening", "is_allowed"),
    [
        ("127.0.0.1:9000", "127.0.0.1", True),
        ("localhost:8377", "127.0.0.1", True),
        ("[::1]:8377", "::1", True),
        ("10.0.0.5:8377", "0.0.0.0", True),
        ("Swarm.example.com", "0.0.0.0", True),
        ("10.0.0.5:8377", "127.0.0.1", False),
        ("evil.example:8377", "0.0.0.0", False),
        ("127.0.0.1.evil.example", "127.0.0.1", False),
        ("[", "127.0.0.1", False),
        ("", "0.0.0.0", False),
    ],
)
def test_host_must_be_an_own_address_or_an_allowed_name(host, listening, is_allowed):
    with nullcontext() if is_allowed else pytest.raises(ForbiddenError):
        check_host(host, listening, {"swarm.example.com"})


@pytest.mark.parametrize("names", [[], [""], ["anna", "carl"], ["carl for anna"]])
def test_proxy_must_name_one_user(names):
    with pytest.raises(ForbiddenError):
        NamedByProxy("X-User").admit(Sender("10.0.0.1", "", "", names), 0)


def test_only_a_proxy_may_name_the_browsers_address():
    assert address_behind_proxy("::ffff:10.0.0.1", "1.1.1.1, 2.2.2.2", PROXIES) == "2.2.2.2"
    assert address_behind_proxy("10.0.0.1", "no address", PROXIES) == "10.0.0.1"
    for peer in ("10.0.1.1", ""):
        with pytest.raises(ForbiddenError):
            address_behind_proxy(peer, "10.0.0.1", PROXIES)


def test_login_needs_https_or_loopback():
    for origin in ("https://swarm.example.com", "http://localhost:1", "http://[::1]:1"):
        check_encrypted(origin)
    for origin in ("", "null", "http://10.0.0.1", "http://localhost.example.com"):
        with pytest.raises(ForbiddenError):
            check_encrypted(origin)


def test_sessions_expire_and_push_out_only_their_tokens():
    def admit(session, now=0):
        return login.admit(Sender("10.0.0.1", session.cookie, session.key, ()), now)

    login = Login(has_link=False)
    other = login.start_session("other", 0)
    first, second, *_ = [login.start_session("t", 0) for _ in range(SESSIONS_PER_TOKEN_MAX + 1)]
    assert admit(second) == Visitor("t", address="10.0.0.1")
    for session, now in ((first, 0), (second, SESSION_S)):
        with pytest.raises(ForbiddenError):
            admit(session, now)
    login.reject_token("t", "It is revoked.")
    with pytest.raises(ForbiddenError, match="It is revoked"):
        admit(second)
    assert admit(other).token_id == "other"
    with pytest.raises(ForbiddenError):
        login.redeem_code("")
