"""Tests that join tokens have exactly Docker's format."""

import hashlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model import base36
from swarm.security import tokens
from swarm.security.errors import SecurityError

ROOT = b"-----BEGIN CERTIFICATE-----\nany text will do\n-----END CERTIFICATE-----\n"


def test_a_token_has_dockers_form() -> None:
    token = tokens.format_token(ROOT, bytes(15) + b"\x01")
    name, version, digest, secret = token.split("-")
    assert (name, version) == ("SWMTKN", "1")
    assert (len(digest), len(secret)) == (50, 25)
    assert int(digest, 36) == int(hashlib.sha256(ROOT).hexdigest(), 16)
    assert secret == "0" * 24 + "1"


def test_a_token_printed_by_docker_is_understood() -> None:
    # This token comes from the documentation of `docker swarm join-token`.
    token = tokens.parse_token(
        "SWMTKN-1-3pu6hszjas19xyp7ghgosyx9k8atbfcr8p2is99znpy26u2lkl-1awxwuwd3z9j1z3puu7rcgdbx"
    )
    assert token.secret == "1awxwuwd3z9j1z3puu7rcgdbx"
    assert base36.encode(token.digest, 50) == "3pu6hszjas19xyp7ghgosyx9k8atbfcr8p2is99znpy26u2lkl"


def test_a_generated_token_pins_its_root() -> None:
    text = tokens.generate_token(ROOT)
    token = tokens.parse_token(f"  {text}\n")
    tokens.check_root(ROOT, token)
    with pytest.raises(SecurityError, match="The join token doesn't belong to this cluster"):
        tokens.check_root(ROOT + ROOT, token)
    assert tokens.generate_token(ROOT) != text


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda t: "", "must begin with"),
        (lambda t: t.replace("SWMTKN", "SWMKEY"), "must begin with"),
        (lambda t: "SWMTKN", "must begin with"),
        (lambda t: t.replace("-1-", "-2-1-", 1), "must begin with"),
        (lambda t: t.rsplit("-", 1)[0], "is incomplete"),
        (lambda t: t + "-x", "is incomplete"),
        (lambda t: t[:-1], "The secret in the join token has the wrong length"),
        (
            lambda t: t.replace("-1-", "-1-0", 1),
            "The digest in the join token has the wrong length",
        ),
        (lambda t: t[:-1] + "A", "a typing mistake"),
        (lambda t: t[:-1] + "é", "a typing mistake"),
        (lambda t: t[:-25] + "z" * 25, "a typing mistake"),
        (lambda t: "SWMTKN-1-" + "z" * 50 + t[-26:], "a typing mistake"),
    ],
)
def test_invalid_token_is_rejected_with_the_reason(change, message: str) -> None:  # type: ignore[no-untyped-def]
    text = change(tokens.generate_token(ROOT))
    with pytest.raises(SecurityError, match=message) as caught:
        tokens.parse_token(text)
    assert "swarmctl swarm join-token" in str(caught.value)
    assert len(text) < 25 or text[-25:] not in str(caught.value)


def test_secret_is_hidden_in_repr() -> None:
    token = tokens.parse_token(tokens.generate_token(ROOT))
    assert token.secret not in repr(token)
    with pytest.raises(ValueError, match="16 bytes"):
        tokens.format_token(ROOT, b"short")


def test_comparison() -> None:
    assert tokens.tokens_equal("SWMTKN-1-a-b", "SWMTKN-1-a-b")
    assert not tokens.tokens_equal("SWMTKN-1-a-b", "SWMTKN-1-a-c")
    assert not tokens.tokens_equal("SWMTKN-1-a-b", "SWMTKN-1-a-é")


@given(st.binary(min_size=16, max_size=16))
def test_any_secret_survives_format_and_parse(secret: bytes) -> None:
    token = tokens.parse_token(tokens.format_token(ROOT, secret))
    assert base36.decode(token.secret, 16) == secret
