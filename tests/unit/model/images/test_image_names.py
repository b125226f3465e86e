"""Tests of the full and short image names that nodes use."""

from __future__ import annotations

import pytest

from swarm.model.images.reference import is_loopback, parse, short_name

DIGEST = f"sha256:{'a' * 64}"


@pytest.mark.parametrize(
    "text",
    [
        "nginx",
        "nginx:1",
        "org/app",
        f"org/app:1@{DIGEST}",
        "docker.io/nginx",
        "docker.io/library/nginx:1",
        "index.docker.io/org/app",
        "localhost/app",
        "registry:5000/org/app:1",
        "DESKTOP-1:5000/app",
        "DESKTOP/app",
        "Registry.example.com/org/app:1",
    ],
)
def test_names(text: str) -> None:
    without_digest = text.partition("@")[0]
    assert short_name(text) == parse(without_digest).with_default_tag().familiar


@pytest.mark.parametrize("text", ["Nginx", "org/App", "registry:5000/App", "a b", "", "x@md5:1"])
def test_invalid_name_is_rejected(text: str) -> None:
    with pytest.raises(
        ValueError, match=r"must be lowercase|not a valid repository|digest .* is invalid"
    ):
        parse(text)


@pytest.mark.parametrize(
    ("registry", "is_so"),
    [
        ("localhost:5000", True),
        ("127.0.0.2", True),
        ("[::1]:5000", True),
        ("registry.example:5000", False),
        ("10.0.0.1:5000", False),
        ("localhost:@registry.example", False),
        ("[::1", False),
    ],
)
def test_local_registry_is_recognized(registry: str, is_so: bool) -> None:
    assert is_loopback(registry) == is_so
